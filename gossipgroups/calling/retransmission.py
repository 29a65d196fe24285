"""Limits TCP's backoff, so that a call resumes soon after an outage.

The pause between retransmissions doubles, so data that is lost in an outage of 8 s arrives after 13 s. Linux
6.15 and later can limit the pause, but then also give up sooner: after about 13 of the longest pauses.
`TCP_USER_TIMEOUT` cannot make up for that, because it also ends a connection whose peer merely does not read.
"""

import socket
import sys
from contextlib import suppress
from typing import Any

from gossipgroups.config import Config
from gossipgroups.transport.network import KERNEL, current_network

TCP_RTO_MAX_MS = 44
"""Python has no name for this option."""
SHORTEST_LIMIT = 2.0
"""Seconds. The kernel then gives up after 27 s, which leaves time for the suspicion of the peer's node."""
KERNEL_LIMIT = 120.0
"""The default, and the most that the kernel accepts."""
PAUSES_PER_WAIT = 8
"""So many pauses fit into the wait for a silent node, so that the connection outlasts that wait."""


def limit_backoff(sock: Any, config: Config) -> None:
    """Limit the pauses of a connected socket, which may be `None`, if the kernel can."""
    wait = config.silent_timeout + config.return_timeout
    _set_limit(sock, min(max(SHORTEST_LIMIT, wait / PAUSES_PER_WAIT), KERNEL_LIMIT))


def restore_backoff(sock: Any) -> None:
    """Call this before a close. At the limit, Linux discards what a slow reader has yet to take."""
    _set_limit(sock, KERNEL_LIMIT)


def _set_limit(sock: Any, seconds: float) -> None:
    if sock is not None and sys.platform == "linux" and current_network.get() is KERNEL:
        with suppress(OSError):  # the kernel is older, or the socket is closed
            sock.setsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS, round(1000 * seconds))
