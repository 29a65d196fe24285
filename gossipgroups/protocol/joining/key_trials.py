"""Decides which pings are repeated under the ring's other keys, because their receivers may lack this one.

Without those pings, a half-done rotation would split the cluster. `protocol/key_choice.py` uses the answers.
"""

from __future__ import annotations

from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.joining.phases import StartPhase
from gossipgroups.protocol.joining.pings import OutstandingPings
from gossipgroups.protocol.swim.live import LiveSet


class KeyTrials:
    """One node's trials. The node sets both attributes when its keys change."""

    def __init__(self, live: LiveSet, start: StartPhase, pings: OutstandingPings) -> None:
        self._live = live
        self._start = start
        self._pings = pings
        self.is_enabled: bool = False
        """Whether the ring has several keys, and the application has not forced one."""
        self.delays_switch: bool = False
        """Whether this node does not use its first key yet, which may be a restarted seed's only one."""

    def select(self, dead: list[Address]) -> set[Address]:
        """Return the addresses to contact under every key. `dead` are the dead nodes that are due."""
        if not self.is_enabled:
            return set()
        addresses = set(dead)  # a missing key may be why they were declared dead
        is_alone = len(self._live) == 1
        may_use_wrong_key = self._start.is_starting or is_alone or self.delays_switch
        if may_use_wrong_key:
            # Peers log each datagram under a key that they lack, so a first attempt uses only one.
            addresses.update(ping.peer.address for ping in self._pings.unanswered)
        return addresses
