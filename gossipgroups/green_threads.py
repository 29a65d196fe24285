"""Detects monkey-patching by gevent or eventlet; this library needs native threads and sockets.

The check runs before trio is imported, because that import fails once eventlet has patched Python.
"""

from __future__ import annotations

import sys
from typing import Any

GEVENT, EVENTLET = "gevent.monkey", "eventlet.patcher"
ADVICE = (
    "{name} has replaced Python's threads and sockets, which gossipgroups needs; run the coordinator in a "
    "process without {name}, for example with 'gossipgroups node'"
)
GEVENT_ADVICE = ADVICE + ", or call monkey.patch_all(thread=False, select=False)"


def describe_patch() -> str | None:
    """Return an error message if an incompatible monkey patch is active, otherwise `None`."""
    gevent: Any = sys.modules.get(GEVENT)
    if gevent is not None and any(map(gevent.is_module_patched, ("select", "threading"))):
        return GEVENT_ADVICE.format(name="gevent")
    eventlet: Any = sys.modules.get(EVENTLET)
    if eventlet is not None and any(map(eventlet.is_monkey_patched, ("select", "socket", "thread"))):
        return ADVICE.format(name="eventlet")
    return None


def refuse_eventlet() -> None:
    """Raise a helpful `ImportError` if eventlet's monkey patch would break importing trio."""
    patch = describe_patch() if EVENTLET in sys.modules else None
    if patch is not None:
        raise ImportError(patch)
