"""All stored output is what the code produces now."""

import pytest

from tests.samples import COMMAND, STORED


@pytest.mark.parametrize("path", STORED, ids=lambda path: path.name)
@pytest.mark.stored_output
def test_stored_output_is_current(path):
    text = path.read_text("utf-8")
    assert text == STORED[path](text), f"{path.name} is outdated; if the change is intended, run `{COMMAND}`"
