"""All uses of trio's private names. Each checks what it needs, because any release may change them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import outcome  # a dependency of trio


def rearm_guest(tick: Callable[[], object]) -> bool:
    """Prepare a guest run for another `tick` after it failed to start the thread that waits for its I/O.

    Returns false if this version of trio does not allow that.
    """
    try:
        state: Any = tick.__self__  # type: ignore[attr-defined]
        if state.runner.guest_tick_scheduled:
            return False  # the tick failed earlier, for another reason
        state.unrolled_run_next_send = outcome.capture(state.runner.io_manager.get_events, 0)
        state.runner.guest_tick_scheduled = True
    except AttributeError:
        return False
    return True
