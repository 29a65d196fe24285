"""The TCP connections that one node wants to other processes, and what their ends say.

Nothing is ever sent on these connections. When a process dies, its kernel closes them, and the other ends
learn that at once. By UDP alone, nobody would notice before the next probe.

The processes stand in a ring, and each wants a connection to the next few. Of the nodes of one process, the
one with the lowest id does this for all.

- **An open connection** shows that the process lives: a firewall may report its UDP ports as closed.
- **An ended connection** proves nothing. It is a reason to ping the nodes of that process now.
- **A refused connection after an ended one** shows that the process is gone, if its nodes do not answer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache
from itertools import chain
from math import inf
from typing import NamedTuple

from gossipgroups.protocol.backoff import backoff
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import Address, NodeId, pack_address
from gossipgroups.protocol.registers import NodeRegister, hash_bytes
from gossipgroups.protocol.swim.live import LiveSet

CHANGE_INTERVAL = 0.1
"""Seconds between two changes of the ring that count. While a cluster starts, there are many."""
STEADY = 1.0
"""After so many seconds, a connection counts as one that works, and is made again at once when it ends."""
SOONEST, LONGEST = 0.005, 60.0
"""First and longest wait before a connection that has failed is tried again, in seconds. Each wait is four
times as long as the last. The first ones are short: a process that dies may accept one more connection."""
PINGS_PER_STEP = 8
"""Pings of an unreached listener before their interval doubles, so that packet loss alone costs no time."""

MOST_SUSPECTS = 16
"""Suspects for which connections are made at once, to find out whether they live."""


class Change(Enum):
    """What the operating system reports of a connection."""

    OPENED = 1
    ENDED = 2
    REFUSED = 3
    """Nobody listens there."""
    FAILED = 4
    """There was no answer, or the other end has sent something, as no coordinator does."""


class Attempt(NamedTuple):
    """A connection that is wanted. No two have the same number."""

    listener: Address
    number: int


@dataclass(slots=True)
class Connection:
    """What is known of the connection to one listener. Times are in seconds on the node's clock."""

    number: int = 0
    """That of the last attempt."""
    is_wanted: bool = False
    """Whether the last attempt has not failed or ended."""
    opened_at: float = inf
    """Since when it is open."""
    was_open: bool = False
    """Whether a connection was open before this attempt, and has ended by itself."""
    is_refused: bool = False
    """Whether the last attempt was refused."""
    failures: int = 0
    retry_at: float = 0.0

    @property
    def is_open(self) -> bool:
        """Whether the last attempt has opened."""
        return self.opened_at < inf

    @property
    def is_gone(self) -> bool:
        """Whether an attempt was refused after an earlier one had opened."""
        return self.was_open and self.is_refused

    def attempt(self, number: int) -> None:
        """Begin another attempt."""
        self.number, self.is_wanted, self.opened_at = number, True, inf

    def note(self, change: Change, now: float) -> None:
        """Handle what is reported of the last attempt."""
        if change is Change.OPENED:
            self.opened_at = now
            self.was_open = self.is_refused = False
            return
        if now - self.opened_at >= STEADY:
            self.failures = 0
        self.was_open |= self.is_open
        self.opened_at = inf
        self.is_wanted = False
        self.is_refused = change is Change.REFUSED
        self.retry_at = now
        if self.failures:
            self.retry_at += backoff(self.failures - 1, initial=SOONEST, maximum=LONGEST, factor=4.0)
        self.failures += 1


class Connections:
    """The connections of one node."""

    def __init__(self, me: NodeId, replica: Replica, live: LiveSet, count: int) -> None:
        self.wanted: tuple[Attempt, ...] = ()
        """The connections that the process is to make and to hold."""
        self.deadline: float = inf
        """When `tick` has something to do."""
        self.is_any_gone: bool = False
        """Whether any process has ended a connection and refused the next."""
        self.on_error: Callable[[Exception], None] | None = None
        """Receives internal errors of this class. Without it they propagate, as simulations need."""
        self._me = me
        self._replica = replica
        self._live = live
        self._count = count
        self._is_passive = not count
        """Whether another node of this process connects it to others."""
        self._next: list[Address] = []
        """The next listeners in the ring, the nearest first."""
        self._is_outdated = False
        """Whether one of them may be gone, so that all nodes must be looked through."""
        self._has_changed = False
        """Whether the next listeners have changed, and `wanted` has not yet."""
        self._change_at: float = -inf
        """When `wanted` may follow such a change."""
        self._suspects: dict[NodeId, Address] = {}
        """The suspects whose ports were reported closed, and their listeners."""
        self._reached: set[Address] = set()
        """Listeners of nodes that have answered a ping, and so are where their registers say."""
        self._known: dict[Address, Connection] = {}
        self._attempts = 0
        self._ping_rounds = 0
        """How often unreached listeners were pinged since the ring last changed."""

    def disable(self, error: Exception) -> None:
        """Fall back to UDP-only failure detection after an internal error.

        Errors are caught in this class because they would otherwise leave the detector half updated.
        """
        if self.on_error is None:
            raise error
        self._count, self._is_passive = 0, True
        self._next, self._suspects, self._known = [], {}, {}
        self.wanted, self.deadline, self.is_any_gone = (), inf, False
        self.on_error(error)

    def node_changed(self, old: NodeRegister | None, new: NodeRegister) -> None:
        """Handle a new register of a node."""
        is_live = new.status.live
        if self._is_passive and is_live and (old is None or old.address == new.address):
            return  # most registers, in a process with many nodes
        try:
            own = self._listener(self._me)
            if own is None or not self._count:  # a process that cannot accept connections makes none
                return
            before = old.listener if old is not None and old.status.live else None
            after = new.listener if is_live else None
            if before == after:
                return
            if new.node_id == self._me or before in self._next or (before == own and new.node_id < self._me):
                self._is_outdated = True
            elif after == own:
                if new.node_id > self._me:
                    return
                self._is_passive, self._next = True, []
            elif after is None or not self._insert(after, own):
                return
            self._has_changed = True
            self.deadline = min(self.deadline, self._change_at)
        except Exception as error:
            self.disable(error)

    def tick(self, now: float) -> list[NodeId]:
        """Do what is due. Returns nodes to ping: only who answers is connected to."""
        if now < self.deadline:
            return []
        try:
            if self._has_changed and now >= self._change_at:
                self._has_changed, self._change_at = False, now + CHANGE_INTERVAL
                self._ping_rounds = 0
                if self._is_outdated:
                    self._look_through()
            self._update_wanted(now)
            self._ping_rounds += 1
            return self._nodes_at_each(each for each in self._next if each not in self._reached)
        except Exception as error:
            self.disable(error)
            return []

    def answered(self, node_id: NodeId, address: Address, now: float) -> None:
        """Note that a node has answered a ping that only this address has received."""
        register = self._replica.nodes.get(node_id) if self._count else None
        if register is None or register.address != address or (listener := register.listener) is None:
            return
        try:
            if listener not in self._reached:
                if len(self._reached) > 2 * len(self._live):
                    self._reached.intersection_update(map(self._listener, self._live.ids))
                self._reached.add(listener)
                if listener in self._next:
                    self._update_wanted(now)
            elif self.is_any_gone and listener in self._known:
                self._known[listener].was_open = False  # it lives: only its connections are refused
                self._update_wanted(now)
        except Exception as error:
            self.disable(error)

    def suspect(self, node_id: NodeId, now: float) -> list[NodeId]:
        """Find out whether the process of a suspect lives, as its port was reported closed.

        That takes a new connection. One that is open may be dead: a firewall may have forgotten it, and drop
        what would end it. Returns nodes to ping, where the process cannot be connected to. If their ports
        are reported closed as well, a firewall may reject all datagrams.
        """
        listener = self._listener(node_id) if self._count else None
        if listener is None or node_id in self._suspects or len(self._suspects) >= MOST_SUSPECTS:
            return []
        try:
            if listener not in self._reached:
                return self._nodes_at_each(each for each in self._next if each in self._reached)
            is_new = listener not in self._suspects.values()
            self._suspects[node_id] = listener
            if is_new and listener in self._known and self._known[listener].is_open:
                self._attempt(self._known[listener])
            self._update_wanted(now)
        except Exception as error:
            self.disable(error)
        return []

    def suspicion_ended(self, node_id: NodeId, now: float) -> None:
        """End the connection that `suspect` has asked for, if nobody else needs it."""
        try:
            if self._suspects.pop(node_id, None) is not None:
                self._update_wanted(now)
        except Exception as error:
            self.disable(error)

    def changed(self, attempt: Attempt, change: Change, now: float) -> bool:
        """Handle what the system reports of a connection. Returns false if it is not wanted any more."""
        if attempt not in self.wanted:
            return False
        try:
            self._known[attempt.listener].note(change, now)
            self._update_wanted(now)
        except Exception as error:
            self.disable(error)
            return False
        return True

    def shows_alive(self, node_id: NodeId) -> bool:
        """Whether the process of a suspect has accepted a connection since its port was reported closed."""
        connection = self._known.get(self._suspects[node_id]) if node_id in self._suspects else None
        return connection is not None and connection.is_open

    def is_reconnecting(self, node_id: NodeId) -> bool:
        """Whether a connection to the process of a node has ended, and the next is under way."""
        connection = self._connection(node_id)
        return connection is not None and connection.was_open and connection.is_wanted

    def shows_gone(self, node_id: NodeId) -> bool:
        """Whether a connection to the process of a node was open, and the next was refused."""
        connection = self._connection(node_id)
        return connection is not None and connection.is_gone

    def nodes_at(self, listener: Address) -> list[NodeId]:
        """The other live nodes of the process that listens there.

        This node is left out. If it has taken over that address, it would otherwise declare itself dead.
        """
        return [each for each in self._live.ids if each != self._me and self._listener(each) == listener]

    def _nodes_at_each(self, listeners: Iterable[Address]) -> list[NodeId]:
        """One live node of each process."""
        return [nodes[0] for listener in listeners if (nodes := self.nodes_at(listener))]

    def _look_through(self) -> None:
        """Choose the next listeners anew, from all live nodes."""
        self._is_outdated, self._is_passive, self._next = False, False, []
        own = self._listener(self._me)
        for node_id in self._live.ids:
            listener = self._listener(node_id)
            if listener == own and node_id < self._me:
                self._is_passive, self._next = True, []
                return
            if listener is not None and own is not None and listener != own:
                self._insert(listener, own)

    def _insert(self, listener: Address, own: Address) -> bool:
        """Add a listener to the next ones if it is near enough. Returns whether it was added."""
        if listener in self._next:
            return False
        self._next.append(listener)
        self._next.sort(key=lambda each: (_position(each) - _position(own)) % 2**64)
        return len(self._next) <= self._count or self._next.pop() != listener

    def _update_wanted(self, now: float) -> None:
        """Compute `wanted` anew, and when it changes next."""
        known: dict[Address, Connection] = {}
        for listener in chain(self._next, self._suspects.values()):
            if listener in self._reached and listener not in known:
                known[listener] = self._known.get(listener) or Connection()
                if not known[listener].is_wanted and known[listener].retry_at <= now:
                    self._attempt(known[listener])
        self._known = known
        self.is_any_gone = any(each.is_gone for each in known.values())
        self.wanted = tuple(Attempt(each, known[each].number) for each in known if known[each].is_wanted)
        self.deadline = self._change_at if self._has_changed else inf
        if not self._reached.issuperset(self._next):
            delay = backoff(self._ping_rounds // PINGS_PER_STEP, initial=STEADY, maximum=LONGEST)
            self.deadline = min(self.deadline, now + delay)  # to ping them again
        for each in known.values():
            if now < each.retry_at < self.deadline:
                self.deadline = each.retry_at

    def _attempt(self, connection: Connection) -> None:
        self._attempts += 1
        connection.attempt(self._attempts)

    def _connection(self, node_id: NodeId) -> Connection | None:
        listener = self._listener(node_id) if self._known else None
        return None if listener is None else self._known.get(listener)

    def _listener(self, node_id: NodeId) -> Address | None:
        register = self._replica.nodes.get(node_id)
        return None if register is None else register.listener


@lru_cache(maxsize=4096)
def _position(listener: Address) -> int:
    """The position of a process in the ring."""
    return hash_bytes(pack_address(listener))
