"""Runs a command and turns its errors into messages.

User and network errors are printed on one line, with exit status 1. A traceback indicates a bug.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import click

from gossipgroups.errors import GossipError, SeedsUnreachable, first_exception

INTERRUPTED = 130
"""Exit status after Ctrl-C: 128 + SIGINT, as in shells."""


def run_async(main: Callable[[], Awaitable[int]]) -> int:
    """Run an async function with trio. See `run`."""
    import trio  # noqa: PLC0415  (local queries do not need it)

    return run(lambda: trio.run(main))


def run(main: Callable[[], int]) -> int:
    """Run `main` and return its exit status. `GossipError` and `OSError` become `click.ClickException`."""
    failure: BaseException
    try:
        return main()
    except* (GossipError, OSError) as group:
        failure = first_exception(group)
    except* KeyboardInterrupt:
        return_code = INTERRUPTED
        failure = SystemExit(return_code)
    if isinstance(failure, SystemExit):
        raise failure
    if isinstance(failure, BrokenPipeError):
        return discard_output()
    raise click.ClickException(explain(failure))


@contextmanager
def usage_errors() -> Iterator[None]:
    """Report a `GossipError` as invalid usage, with exit status 2."""
    try:
        yield
    except GossipError as error:
        raise click.UsageError(str(error)) from None


def explain(error: BaseException) -> str:
    """Return an error as one line for the user."""
    if isinstance(error, SeedsUnreachable):
        return (
            f"no seed replied within {error.seconds:g} s (tried {', '.join(error.seeds)}); run "
            "'gossipgroups check' with the same options to diagnose, or 'gossipgroups node --alone' to "
            "start a new cluster"
        )
    if isinstance(error, OSError) and error.strerror:
        return error.strerror if error.filename is None else f"{error.filename}: {error.strerror}"
    return str(error)


def discard_output() -> int:
    """Redirect standard output to the null device after a broken pipe, and return the exit status.

    Otherwise Python prints an error when it flushes `sys.stdout` at exit.
    """
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return 1
