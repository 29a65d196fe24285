"""Aggregates a batch of capability updates up a spanning tree, then broadcasts it down.

Each node sends upwards once it has its subtree's updates or times out. Updates from the parent are forwarded
immediately, together with the local ones, and no update is echoed to its sender. Anti-entropy repairs any
losses, because retransmitting this many updates would be too expensive.
"""

from __future__ import annotations

from collections.abc import Collection
from math import inf
from typing import Protocol

from gossipgroups.protocol.batching.schedule import BatchSchedule
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import MembershipRegister
from gossipgroups.protocol.spanning import tree_of
from gossipgroups.protocol.state import State
from gossipgroups.protocol.wire.codec import pack_registers
from gossipgroups.protocol.wire.outbox import Outbox

Updates = dict[tuple[str, str], tuple[MembershipRegister, NodeId]]
"""Each member's latest update, with its sender."""


class Pause(Protocol):
    """Callback that postpones convergence detection for a group."""

    def __call__(self, group: str, until: float, now: float) -> None:
        """Pause the group until node time `until`."""


class BatchSpreader:
    """Buffers and forwards one node's part of a batch."""

    def __init__(self, state: State, schedule: BatchSchedule, pause: Pause, outbox: Outbox) -> None:
        self._state = state
        self._schedule = schedule
        self._pause = pause
        self._outbox = outbox
        self._new: dict[str, set[NodeId]] = {}
        """Groups updated since the last `send`, with the senders of the updates."""
        self._to_send_up: Updates = {}
        self._send_up_at = inf
        self._to_send_down: Updates = {}
        self._send_down_at = inf
        """Timeout for the parent's datagram, which may be lost, or omitted if it has nothing to add."""

    def add(self, update: MembershipRegister, sender: NodeId) -> None:
        """Queue a local or received update for forwarding."""
        key = update.group, update.member
        self._to_send_up[key] = self._to_send_down[key] = update, sender
        self._new.setdefault(update.group, set()).add(sender)

    @property
    def deadline(self) -> float:
        """The time of the next timeout in `send`."""
        return min(self._send_up_at, self._send_down_at)

    def send(self, now: float) -> None:
        """Send the updates that are due, and pause convergence until the batch should be complete."""
        if not self._new and self.deadline > now:
            return
        index = self._state.live.index(self._state.me)
        if index is None:  # this node has left
            self._new = {}
            self._end_batch()
            return
        ids = self._state.live.ids
        tree = tree_of(self._state.live, self._schedule.root(now))
        above = [ids[neighbour] for neighbour in tree.next_above(index)]
        below = [ids[neighbour] for neighbour in tree.next_below(index)]
        level, levels = self._schedule.level, tree.height(tree.root)
        comes_from_above = False
        for group, senders in self._new.items():
            if not senders.isdisjoint(above):
                comes_from_above = True
                self._pause(group, now + level / 2, now)  # a batch may take several datagrams
            else:
                self._pause(group, now + level * (levels + 1.5), now)
            if not senders.issubset(above):
                self._send_up_at = min(self._send_up_at, now + level * tree.height(index))
                self._send_down_at = min(self._send_down_at, now + level * (levels + 1))
        self._new = {}
        if {sender for _, sender in self._to_send_up.values()}.issuperset((self._state.me, *below)):
            self._send_up_at = min(self._send_up_at, now)  # the whole subtree has reported
        if self._send_up_at <= now:
            self._send_up_at = inf
            self._send(above, self._to_send_up)
            self._to_send_up = {}
            comes_from_above |= not above
        if comes_from_above or self._send_down_at <= now:
            self._send(below, self._to_send_down)
            self._to_send_down = {}
            self._send_down_at = inf
            self._to_send_up = {
                key: (update, sender)
                for key, (update, sender) in self._to_send_up.items()
                if self._send_up_at < inf and sender not in above
            }

    def _end_batch(self) -> None:
        self._to_send_up, self._to_send_down = {}, {}
        self._send_up_at = self._send_down_at = inf

    def _send(self, targets: Collection[NodeId], updates: Updates) -> None:
        """Send each target the updates that did not come from it."""
        find = self._state.replica.find
        current = [item for item in updates.values() if targets and find(item[0]) is item[0]]
        senders = {sender for _, sender in current}
        everything = pack_registers(update.packed for update, _ in current)
        for target in targets:
            sections = everything
            if target in senders:
                sections = pack_registers(update.packed for update, sender in current if sender != target)
            for section in sections:
                self._outbox.add(self._state.replica.nodes[target].peer, section)
