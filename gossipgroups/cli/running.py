"""Runs the function of a command, and turns its errors into messages.

Errors of the user or the network are printed in one line, and the exit status is 1. A traceback means a bug.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Awaitable, Callable

import click

from gossipgroups.errors import GossipError, SeedsUnreachable, first_exception

INTERRUPTED = 130
"""Exit status after Ctrl-C: 128 and the number of SIGINT, as in shells."""


def run_async(main: Callable[[], Awaitable[int]]) -> int:
    """Run an async function with trio. See `run`."""
    import trio  # noqa: PLC0415  (commands that only ask a running node do without)

    return run(lambda: trio.run(main))


def run(main: Callable[[], int]) -> int:
    """Run a function. Returns the exit status.

    Raises `click.ClickException` with a message for the user if it fails with a `GossipError` or `OSError`.
    """
    logging.basicConfig(level=logging.WARNING, format="%(levelname)s: %(message)s")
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


def explain(error: BaseException) -> str:
    """Return an error as one line for the user."""
    if isinstance(error, SeedsUnreachable):
        return (
            f"no answer within {error.seconds:g} s from any seed of {', '.join(error.seeds)}: 'gossipgroups "
            "check' with the same options says why; 'gossipgroups node --alone' begins a cluster"
        )
    if isinstance(error, OSError) and error.strerror:
        return error.strerror if error.filename is None else f"{error.filename}: {error.strerror}"
    return str(error)


def discard_output() -> int:
    """Redirect standard output to the null device, as nobody reads it any more. Returns the exit status.

    Otherwise Python prints an error when it flushes `sys.stdout` at its end.
    """
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return 1
