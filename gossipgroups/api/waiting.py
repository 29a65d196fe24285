"""Whether a thread may wait for the gossip loop.

The garbage collector calls `__del__` methods amid any code: also where a thread holds a lock that the gossip
loop needs, and in the thread of the gossip loop itself. To wait there would never end. When the interpreter
ends, the gossip thread stands still.
"""

from __future__ import annotations

import gc
import sys
import threading

from gossipgroups.transport.reactor import thread


class _Collecting(threading.local):
    """Whether the garbage collector runs in this thread."""

    now = False


_collecting = _Collecting()


def _note(phase: str, info: object) -> None:
    _collecting.now = phase == "start"


gc.callbacks.append(_note)


def may_wait() -> bool:
    """Returns whether this thread may wait for the gossip loop now."""
    return not (_collecting.now or thread.is_current() or sys.is_finalizing())
