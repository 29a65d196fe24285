"""Structured logging: every value in a message is also an attribute of its log record.

JSON formatters can therefore emit the values without parsing. docs/monitoring.md lists the fields.
"""

import logging
import sys
import time
import traceback
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any

deferred_logging: ContextVar[Callable[[Callable[[], object]], None] | None] = ContextVar(
    "gossipgroups.deferred_logging", default=None
)
"""Receives a function that emits each record, in a context that must not run the application's code."""


class FieldLogger:
    """A logger with named fields: `logger.info("%(node)r joined", node=name)`.

    Messages at disabled levels are not formatted.
    """

    __slots__ = ("_logger",)

    def __init__(self, name: str) -> None:
        self._logger = logging.getLogger(name)
        self._logger.addFilter(_add_fields)

    def is_enabled(self, level: int) -> bool:
        """Return whether this level is enabled."""
        # `isEnabledFor` can wait for the logging module's lock, which is held while handlers are replaced.
        logger = self._logger
        return level >= logger.getEffectiveLevel() and level > logger.manager.disable and not logger.disabled

    def debug(self, text: str, /, **fields: object) -> None:
        """Log diagnostic detail."""
        self._log(logging.DEBUG, text, fields)

    def info(self, text: str, /, **fields: object) -> None:
        """Log a normal event."""
        self._log(logging.INFO, text, fields)

    def warning(self, text: str, /, exc_info: BaseException | bool = False, **fields: object) -> None:
        """Log a condition that needs the operator's attention."""
        self._log(logging.WARNING, text, fields, exc_info)

    def error(self, text: str, /, exc_info: BaseException | bool = False, **fields: object) -> None:
        """Log a failure, with the traceback of `exc_info` if given."""
        self._log(logging.ERROR, text, fields, exc_info)

    def exception(self, text: str, /, **fields: object) -> None:
        """Log a failure with the current exception's traceback."""
        self._log(logging.ERROR, text, fields, exc_info=True)

    def log(self, level: int, text: str, /, **fields: object) -> None:
        """Log a message at the given level."""
        self._log(level, text, fields)

    def _log(
        self, level: int, text: str, fields: dict[str, object], exc_info: BaseException | bool = False
    ) -> None:
        if fields.get("job") == "":  # most jobs have no key
            text = text.replace("job %(job)r", "the job")
        if level >= logging.WARNING and not exc_info and (hook := warning_hook.get()) is not None:
            hook(text % {name: _jsonable(value) for name, value in fields.items()} if fields else text)
        if not self.is_enabled(level):
            return
        values = {name: _jsonable(value) for name, value in fields.items()}
        arguments = (values,) if values else ()
        error = sys.exception() if exc_info is True else exc_info or None
        caller = sys._getframe(2)
        source = caller.f_code.co_filename, caller.f_lineno, caller.f_code.co_name
        if (defer := deferred_logging.get()) is None:
            self._emit(level, text, arguments, error, source)
        else:
            defer(partial(self._emit, level, text, arguments, error, source, time.time()))

    def _emit(
        self,
        level: int,
        text: str,
        arguments: tuple[object, ...],
        error: BaseException | None,
        source: tuple[str, int, str],
        created: float | None = None,
    ) -> None:
        """Run the application's record factory, filters and handlers."""
        path, line, function = source
        substitute = None if error is None else _substitute_traceback(error)
        exc_info = None if error is None or substitute else (type(error), error, error.__traceback__)
        record = self._logger.makeRecord(
            self._logger.name, level, path, line, text, arguments, exc_info, function
        )
        record.exc_text = substitute
        if created is not None:
            record.relativeCreated -= 1000 * (record.created - created)
            record.created, record.msecs = created, float(int(created % 1 * 1000))
        self._logger.handle(record)


def _substitute_traceback(error: BaseException) -> str | None:
    """Return a plain traceback if a handler could not format this error, and would lose the record.

    `traceback` imports several modules on first use, which fails in a process that is out of descriptors.
    """
    try:
        traceback.format_exception(error)
    except OSError, ImportError:
        frames = [
            f'  File "{frame.f_code.co_filename}", line {line}, in {frame.f_code.co_name}'
            for frame, line in traceback.walk_tb(error.__traceback__)
        ]
        summary = f"{type(error).__name__}: {_jsonable(error)}"
        return "\n".join(["Traceback (most recent call last):", *frames, summary])
    return None


def _add_fields(record: logging.LogRecord) -> bool:
    """Copy the message's values to attributes of the record.

    Passing them as `extra` would raise if the application's record factory had set the same name.
    """
    if isinstance(record.args, dict):
        for name, value in record.args.items():
            vars(record).setdefault(name, value)
    return True


def _jsonable(value: object) -> Any:
    """Convert a value to a JSON-serialisable one."""
    if value is None or isinstance(value, bool | int | float | str):
        return value
    if isinstance(value, bytes):
        return value.hex()
    if type(value) in (list, tuple):
        return [_jsonable(item) for item in value]  # type: ignore[attr-defined]
    try:
        return str(value)  # an `Address` becomes "host:port"
    except Exception:  # a broken `__str__` in application code must not stop the node
        return f"<unprintable {type(value).__name__}>"


logger = FieldLogger("gossipgroups")
discovery_logger = FieldLogger("gossipgroups.discovery")

error_hook: ContextVar[Callable[[BaseException], None] | None] = ContextVar(
    "gossipgroups.error_hook", default=None
)
"""Receives the argument of `report_error`. `Schedule.play` sets it."""
warning_hook: ContextVar[Callable[[str], None] | None] = ContextVar("gossipgroups.warning_hook", default=None)
"""Receives each warning that has no exception, for the history of a simulated run."""


def is_worth_logging(count: int) -> bool:
    """Return whether to log this occurrence: the 1st, 2nd, 4th, 8th, … A flood must not fill the log."""
    return count.bit_count() == 1


def report_error(error: BaseException) -> None:
    """Fail the current simulated test, if any, with an exception that production code logs and survives.

    Call this in addition to logging the exception, because an application can disable the log.
    """
    if (hook := error_hook.get()) is not None:
        hook(error)
