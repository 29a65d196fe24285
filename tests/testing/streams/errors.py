"""An assertion about the error number of a socket call."""

import contextlib

import pytest


@contextlib.contextmanager
def fails_with(code):
    with pytest.raises(OSError, match=rf"\[Errno {code}\]"):
        yield
