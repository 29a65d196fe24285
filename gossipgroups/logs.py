"""The loggers of the library. Each value in a line is also a field of its record.

So a formatter that writes JSON shows them, and nobody has to take a line apart. docs/troubleshooting.md has the
names of the fields.
"""

from __future__ import annotations

import logging
from typing import Any


class FieldLogger:
    """Writes lines such as `logger.info("%(node)r has joined", node=name)`.

    Nothing is formatted while the level is off.
    """

    __slots__ = ("_logger",)

    def __init__(self, name: str) -> None:
        self._logger = logging.getLogger(name)
        self._logger.addFilter(_add_fields)

    def is_on(self, level: int) -> bool:
        """Whether anybody reads lines of this level."""
        return self._logger.isEnabledFor(level)

    def debug(self, text: str, /, **fields: object) -> None:
        """Say why something has happened."""
        self._log(logging.DEBUG, text, fields)

    def info(self, text: str, /, **fields: object) -> None:
        """Say what has happened."""
        self._log(logging.INFO, text, fields)

    def warning(self, text: str, /, **fields: object) -> None:
        """Say what somebody should change."""
        self._log(logging.WARNING, text, fields)

    def error(self, text: str, /, exc_info: BaseException | bool = False, **fields: object) -> None:
        """Say what has failed. `exc_info`: the exception whose traceback follows."""
        self._log(logging.ERROR, text, fields, exc_info)

    def exception(self, text: str, /, **fields: object) -> None:
        """Say what has failed, with the traceback of the exception that is being handled."""
        self._log(logging.ERROR, text, fields, exc_info=True)

    def log(self, level: int, text: str, /, **fields: object) -> None:
        """Write a line of this level."""
        self._log(level, text, fields)

    def _log(
        self, level: int, text: str, fields: dict[str, object], exc_info: BaseException | bool = False
    ) -> None:
        if self._logger.isEnabledFor(level):
            shown = {name: _plain(value) for name, value in fields.items()}
            arguments = [shown] if shown else []
            # The record names the line that has called one of the methods above.
            self._logger.log(level, text, *arguments, exc_info=exc_info, stacklevel=3)


def _add_fields(record: logging.LogRecord) -> bool:
    """Make the values of a line fields of its record.

    The program's own record factory may have set one of these names already. `extra` would then raise.
    """
    if isinstance(record.args, dict):
        for name, value in record.args.items():
            vars(record).setdefault(name, value)
    return True


def _plain(value: object) -> Any:
    """Return a value that JSON can have."""
    if value is None or isinstance(value, bool | int | float | str):
        return value
    if isinstance(value, bytes):
        return value.hex()
    if type(value) in (list, tuple):
        return [_plain(each) for each in value]  # type: ignore[attr-defined]
    try:
        return str(value)  # an `Address` too, as "host:port"
    except Exception:  # of the program, whose callbacks and events are shown: that must not stop a node
        return f"<{type(value).__name__} that cannot be shown>"


logger = FieldLogger("gossipgroups")
discovery_logger = FieldLogger("gossipgroups.discovery")
