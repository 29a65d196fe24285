"""Aggregates a batch of capability updates up a spanning tree, then broadcasts it down.

Each node sends upwards once it has its subtree's updates or times out. Updates from the parent are forwarded
immediately, together with the local ones, and no update is echoed to its sender. Anti-entropy repairs any
losses, because retransmitting this many updates would be too expensive.

Each batch has its own tree, and datagrams do not name it. On a slow network, several batches are in flight at
once, so a node forwards an update along each recent tree that explains who sent it.

A tree explains an update if its path from the update's owning node arrives through the datagram's sender. The
recent trees go back twice `Config.settle_retry` per tree level. If none explains the update, the node uses
the current tree.
"""

from collections import defaultdict
from collections.abc import Collection
from functools import partial
from math import inf
from typing import Protocol

from gossipgroups.protocol.batching.schedule import BatchSchedule
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import MembershipRegister
from gossipgroups.protocol.spanning import SpanningTree, tree_of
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
    """Assigns updates to the batches in flight."""

    def __init__(self, state: State, schedule: BatchSchedule, pause: Pause, outbox: Outbox) -> None:
        self._state = state
        self._schedule = schedule
        self._new: list[tuple[MembershipRegister, NodeId]] = []
        """The updates since the last `send`, with their senders."""
        # The simulator deep-copies nodes, which copies the arguments of a partial but not those of a closure.
        self._batches: dict[int, _Batch] = defaultdict(partial(_Batch, state, schedule, pause, outbox))
        """The batches with unsent updates, by the digest that selects their root."""
        self.deadline: float = inf
        """The time of the next timeout in `send`."""

    def add(self, update: MembershipRegister, sender: NodeId) -> None:
        """Queue a local or received update for forwarding."""
        self._new.append((update, sender))

    def send(self, now: float) -> None:
        """Send the updates that are due, and pause convergence until their batch should be complete."""
        if not self._new and self.deadline > now:
            return
        live = self._state.live
        index = live.index(self._state.me)
        if index is None:  # this node has left
            self._batches.clear()
        else:
            self._assign(index, now)
            for root, batch in list(self._batches.items()):
                batch.send(tree_of(live, root), index, now)
                if batch.deadline == inf:
                    del self._batches[root]
        self._new = []
        self.deadline = min((batch.deadline for batch in self._batches.values()), default=inf)

    def _assign(self, index: int, now: float) -> None:
        live, current = self._state.live, self._schedule.root(now)
        tree = tree_of(live, current)
        recent = self._schedule.recent_roots(tree.height(tree.root), now)
        distinct = {root % len(live): root for root in recent}.values()
        owners = {
            sender: {
                root: _owners_behind(tree_of(live, root), live.index(sender), index) for root in distinct
            }
            for sender in {sender for _, sender in self._new}
        }
        for update, sender in self._new:
            owner = live.index(update.node_id)
            roots = [root for root, bits in owners[sender].items() if owner is not None and bits >> owner & 1]
            for root in roots or [current]:
                self._batches[root].add(update, sender)


def _owners_behind(tree: SpanningTree, sender: int | None, receiver: int) -> int:
    """Return a bitmap of the nodes whose updates the tree carries from `sender` to `receiver`."""
    if sender is None:
        return 0
    if tree.parent(receiver) == sender:
        return ~tree.below(receiver)
    return tree.below(sender) if tree.parent(sender) == receiver else 0


class _Batch:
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

    def send(self, tree: SpanningTree, index: int, now: float) -> None:
        """Send the updates that are due. `index` is this node's."""
        if not self._new and self.deadline > now:
            return
        ids = self._state.live.ids
        above = [ids[neighbour] for neighbour in tree.next_above(index)]
        below = [ids[neighbour] for neighbour in tree.next_below(index)]
        is_from_above = any(not senders.isdisjoint(above) for senders in self._new.values())
        self._start_timers(tree, index, above, now)
        reported = {sender for _, sender in self._to_send_up.values()}
        has_whole_subtree = reported.issuperset((self._state.me, *below))
        if has_whole_subtree or self._send_up_at <= now:
            self._send(above, self._to_send_up)
            self._to_send_up, self._send_up_at = {}, inf
            if not above:  # the root turns the batch around
                self._send_down_at = now
        if is_from_above or self._send_down_at <= now:
            self._send(below, self._to_send_down)
            self._to_send_down, self._send_down_at = {}, inf
            # An update that stayed behind would go out with a later batch, and could resurrect its member.
            self._to_send_up = {
                key: (update, sender)
                for key, (update, sender) in self._to_send_up.items()
                if self._send_up_at < inf and sender not in above
            }

    def _start_timers(self, tree: SpanningTree, index: int, above: list[NodeId], now: float) -> None:
        """Set the timeouts for the new updates, and pause their groups until the batch should be complete."""
        level, levels = self._schedule.level, tree.height(tree.root)
        for group, senders in self._new.items():
            if senders.isdisjoint(above):
                self._pause(group, now + level * (levels + 1.5), now)
            else:  # the batch is on its way down, but may take several datagrams
                self._pause(group, now + level / 2, now)
            if not senders.issubset(above):
                self._send_up_at = min(self._send_up_at, now + level * tree.height(index))
                self._send_down_at = min(self._send_down_at, now + level * (levels + 1))
        self._new = {}

    def _send(self, targets: Collection[NodeId], updates: Updates) -> None:
        """Send each target the updates that did not come from it."""
        if not targets:
            return
        find = self._state.replica.find
        current = [(update, sender) for update, sender in updates.values() if find(update) is update]
        senders = {sender for _, sender in current}
        everything = pack_registers(update.packed for update, _ in current)
        for target in targets:
            sections = everything
            if target in senders:
                sections = pack_registers(update.packed for update, sender in current if sender != target)
            for section in sections:
                self._outbox.add(self._state.replica.nodes[target].peer, section)
