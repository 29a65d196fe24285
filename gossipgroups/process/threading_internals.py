"""Observes the death of one thread, for which `threading` offers only a process-wide hook."""

import sys
import threading
from collections.abc import Callable

from gossipgroups.process.logs import logger


def call_on_death(thread: threading.Thread, function: Callable[[BaseException], object]) -> None:
    """Call `function` in a thread that an exception ends, after `threading.excepthook`.

    Unlike a `try` block in its target, this also sees errors in other libraries' wrappers of `run`.
    """
    report = vars(thread).get("_invoke_excepthook")
    if report is None:
        logger.warning(
            "cannot watch thread %(worker)r on this Python, so its death would go unnoticed; "
            "upgrade gossipgroups",
            worker=thread.name,
        )
        return

    def on_death(dying: threading.Thread) -> None:
        error = sys.exception()
        try:
            report(dying)
        finally:
            function(error or SystemExit())

    vars(thread)["_invoke_excepthook"] = on_death
