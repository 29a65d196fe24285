"""Runs the behaviours of the thread hosts under a monkey patch.

`python -m tests.conformance.green gevent` (or `eventlet`) passes further arguments to pytest, such as
`-k NAME`. A patch cannot be undone, so it needs a process of its own.
"""

import sys
from pathlib import Path


class OnlyThreads:
    """A pytest plugin that removes the event loops before the behaviours are collected."""

    def pytest_configure(self):
        from tests.conformance.hosts import HOSTS, Threads

        HOSTS[:] = [kind for kind in HOSTS if issubclass(kind, Threads)]


def main(library, *arguments):
    if library == "gevent":
        from gevent import monkey

        monkey.patch_all()
    elif library == "eventlet":
        import eventlet

        eventlet.monkey_patch()
    else:
        return f"cannot patch with {library!r}; use gevent or eventlet"

    # First, because a patched program can import trio only through this library, and pytest-trio imports it.
    from gossipgroups import get_coordinator  # noqa: F401

    # isort: split
    import pytest

    suite = Path(__file__).parent
    options = [
        f"--ignore={suite / 'test_green.py'}",
        # eventlet's resolver imports httpx2 if it is installed, and with it anyio, which has a pytest plugin.
        "-Wignore::pytest.PytestAssertRewriteWarning",
    ]
    return pytest.main([str(suite), *options, *arguments], [OnlyThreads()])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
