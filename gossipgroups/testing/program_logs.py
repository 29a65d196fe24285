"""Copies a program's warnings to the history, where they have a host and a time. A dead one logs nothing."""

import logging
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from typing import Any

from gossipgroups.errors import first_exception
from gossipgroups.process.logs import report_error, warning_hook
from gossipgroups.testing.patches import Patches
from gossipgroups.testing.process import current_process
from gossipgroups.testing.recorder import MAX_TEXT, describe_error


def _wrap_handle(real: Callable[..., Any]) -> Any:
    # A handler would miss loggers that do not propagate, and would turn off `logging.lastResort`.
    @wraps(real)
    def handle(logger: logging.Logger, record: logging.LogRecord) -> Any:
        if (process := current_process.get()) is not None and process.has_crashed:
            return None
        is_ours = logger.name.partition(".")[0] == "gossipgroups"  # it records its own warnings
        if process and not is_ours and record.levelno >= logging.WARNING and (hook := warning_hook.get()):
            with suppress(Exception):  # logging itself reports a wrong format
                text = record.getMessage().strip().partition("\n")[0][:MAX_TEXT]
                error = record.exc_info[1] if record.exc_info else None
                hook(text if error is None else f"{text}: {describe_error(error)}")
                if (
                    error
                    and process.network._has_sockets
                    and isinstance(first_exception(error), AssertionError)
                ):
                    report_error(error)  # a server logs the errors of its routes, and continues
        return real(logger, record)

    return handle


program_logs = Patches({(logging.Logger, "handle"): _wrap_handle})
