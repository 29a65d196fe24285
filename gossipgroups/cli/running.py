"""Runs a command and turns its errors into messages.

User and network errors are printed on one line, with exit status 1. A traceback indicates a bug.
"""

# Local queries need no trio.
__lazy_modules__ = ["trio"]

import os
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import NoReturn

import click
import trio

from gossipgroups.errors import GossipError, SeedsUnreachable, describe_unreachable, first_exception

INTERRUPTED = 130
"""Exit status after Ctrl-C: 128 + SIGINT, as in shells."""
FLAGS = {"join_timeout": "--join-timeout", "bind='0.0.0.0:0'": "--bind 0.0.0.0:0"}
"""The flag for each Python argument that the advice about a failed start names."""


def run_async(main: Callable[[], Awaitable[int]]) -> NoReturn:
    """Run an async function with trio, and exit with the status that it returns."""
    with reported_errors():
        sys.exit(trio.run(main))


@contextmanager
def reported_errors() -> Iterator[None]:
    """Turn `GossipError` and `OSError` into `click.ClickException`, also inside exception groups."""
    failure: BaseException
    try:
        yield
        return
    except* (GossipError, OSError) as group:
        failure = first_exception(group)
    except* KeyboardInterrupt:
        failure = KeyboardInterrupt()
    if isinstance(failure, KeyboardInterrupt):
        sys.exit(INTERRUPTED)
    if isinstance(failure, BrokenPipeError):
        # Otherwise Python prints an error when it flushes `sys.stdout` at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(1)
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
        message = describe_unreachable(
            error,
            silence=f"no seed replied within {error.seconds:g} s (tried {', '.join(error.seeds)})",
            advice="seeds reply only if --cluster and --keys match theirs. Run 'gossipgroups check' with the "
            "same options to diagnose. To start a new cluster, start a process on a listed host, or run "
            "'gossipgroups node --alone'",
        )
        for argument, flag in FLAGS.items():
            message = message.replace(argument, flag)
        return message
    if isinstance(error, OSError) and error.strerror:
        return error.strerror if error.filename is None else f"{error.filename}: {error.strerror}"
    return str(error)
