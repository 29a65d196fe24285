"""Fast crash detection through idle TCP connections.

The connections carry no data. When a process dies, its kernel closes them and the peers notice immediately,
instead of at the next UDP probe. Processes form a hash ring, and each connects to its first few successors.
Within a process, the node with the lowest id manages the connections.

- **Open:** the process is alive, even if a firewall reports its UDP ports as closed.
- **Closed:** inconclusive, but triggers an immediate probe of the process's nodes.
- **Closed, then refused:** the process is dead, unless its nodes ack.

A connection that a proxy accepted, at either end, shows nothing about the process, although its closure
triggers a probe. Separate connections, called checks, show whether a suspect is busy (`busy.py`).

A listener that does not mark its handshakes can hide a proxy, unless that proxy is local
(`transport/tcp/proxy.py`).

**When a connection closes,** the node pings all of the listener's nodes and reconnects. If the new connection
is refused, the node repeats the pings, because a dying process closes TCP slightly before UDP. From the
refusal until one of the listener's nodes acks, each of them is declared dead when its UDP port is reported
closed or a direct ping times out.

**A closed-port report** may come from a firewall, so the node opens a new connection to the suspect's
listener. If that succeeds, all closed-port reports count as silence for `Config.silent_timeout`, and the node
keeps pinging the suspect so that the suspect can refute. If the suspect's listener is unverified, the node
pings its own successors instead. If the firewall rejects those pings too, the connections to the successors
expose it.

Those pings cannot expose a firewall that rejects only the datagrams to the suspect. The node can then evict
the suspect although it is running. The risk ends once the node has probed the suspect, which verifies its
listener. Each join changes the order of probes, so among n nodes that can take up to 2n probe periods after
the last join of any node.

**Retries.** Pings to an unverified listener are repeated after 1 s, and that delay doubles every
`PINGS_PER_STEP` attempts. The delay of a reconnect starts at `MIN_BACKOFF` and quadruples. Both stop growing
at `MAX_BACKOFF`.
"""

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
"""Minimum seconds between ring updates, to coalesce the many changes during cluster startup."""
STABLE_AFTER = 1.0
"""Seconds after which a connection is stable, and is reopened without backoff if it closes."""
MIN_BACKOFF, MAX_BACKOFF = 0.005, 60.0
"""Initial and maximum reconnect backoff, in seconds. The first delays are short because a dying process may
still accept a connection."""
PINGS_PER_STEP = 8
"""Pings to an unverified listener before the backoff doubles, so that a few lost pings add no delay."""

MAX_SUSPECTS = 16
"""Maximum number of suspects with a closed UDP port that are checked over TCP concurrently."""
MAX_CHECKS = 64
"""Maximum number of concurrent busy checks. The oldest is abandoned, because it is unlikely to change."""


class TcpEvent(Enum):
    """A connection event reported by the operating system."""

    OPENED = 1
    ENDED = 2
    REFUSED = 3
    """The port has no listener."""
    FAILED = 4
    """The attempt got no response, or the peer sent data, which a coordinator never does."""
    PROXIED = 5
    """A proxy accepted the connection, as it would if the process were dead."""


class Attempt(NamedTuple):
    """A uniquely numbered connection attempt."""

    listener: Address
    number: int
    is_check: bool = False
    """Whether to half-close the connection once it is open, so that a responsive process closes it."""
    is_marked: bool = False
    """Whether the listener marks its handshakes, so that one without the mark is a proxy's."""
    is_watch: bool = False
    """Whether only an orderly closure may be reported as `ENDED`. See `quorum/exits.py`."""


@dataclass(eq=False, repr=False, slots=True)
class Connection:
    """State of the connection to one listener. Times are in seconds on the node's clock."""

    number: int = 0
    """Number of the latest attempt."""
    is_wanted: bool = False
    """Whether the latest attempt is pending or open."""
    opened_at: float = inf
    is_proxied: bool = False
    was_open: bool = False
    """Whether an earlier connection was open and closed unexpectedly."""
    is_refused: bool = False
    """Whether the last attempt was refused."""
    failures: int = 0
    retry_at: float = 0.0

    @property
    def is_open(self) -> bool:
        """Whether the connection is established with the process itself."""
        return self.opened_at < inf and not self.is_proxied

    @property
    def is_gone(self) -> bool:
        """Whether an attempt was refused after an earlier one had opened."""
        return self.was_open and self.is_refused

    def attempt(self, number: int) -> None:
        """Start a new attempt."""
        self.number, self.is_wanted, self.opened_at = number, True, inf

    def note(self, change: TcpEvent, now: float) -> None:
        """Apply an event to the latest attempt."""
        if change in (TcpEvent.OPENED, TcpEvent.PROXIED):
            self.opened_at, self.is_proxied = now, change is TcpEvent.PROXIED
            self.was_open = self.is_refused = False
            return
        if now - self.opened_at >= STABLE_AFTER:
            self.failures = 0
        self.was_open |= self.is_open
        self.opened_at = inf
        self.is_wanted = False
        self.is_refused = change is TcpEvent.REFUSED
        self.retry_at = now
        if self.failures:
            self.retry_at += backoff(self.failures - 1, initial=MIN_BACKOFF, maximum=MAX_BACKOFF, factor=4.0)
        self.failures += 1


class Connections:
    """Chooses one node's TCP connections and tracks their state."""

    def __init__(self, me: NodeId, replica: Replica, live: LiveSet, count: int) -> None:
        self.wanted: tuple[Attempt, ...] = ()
        """The connections that the transport should open and maintain."""
        self.deadline: float = inf
        """When `tick` is next due."""
        self.is_any_gone: bool = False
        """Whether any process closed its connection and refused the reconnect."""
        self.on_error: Callable[[Exception], None] | None = None
        """Handler for internal errors. If it is `None`, they propagate, so that simulations fail on them."""
        self._me = me
        self._replica = replica
        self._live = live
        self._count = count
        self._is_passive = not count
        """Whether another node in this process manages the connections."""
        self._successors: list[Address] = []
        """Successors in the ring, nearest first."""
        self._is_outdated = False
        """Whether a successor may be gone, which requires a full scan of the live set."""
        self._has_changed = False
        """Whether `wanted` has yet to reflect a change of successors."""
        self._change_at: float = -inf
        """Earliest time of the next ring update."""
        self._suspects: dict[NodeId, Address] = {}
        """The suspects whose ports were reported closed, and their listeners."""
        self._reached: dict[Address, bool] = {}
        """Listeners verified by an ack from a node's registered address, and whether each is marked."""
        self._known: dict[Address, Connection] = {}
        self._checks: dict[Address, Attempt] = {}
        """Pending and open busy checks by listener, oldest first."""
        self._attempts = 0
        self._ping_rounds = 0
        """Rounds of pings to unverified listeners since the ring last changed."""

    def disable(self, error: Exception) -> None:
        """Fall back to UDP-only failure detection after an internal error.

        Errors are caught in this class because they would otherwise leave the detector half updated.
        """
        if self.on_error is None:
            raise error
        self._count, self._is_passive = 0, True
        self._successors, self._suspects, self._known, self._checks = [], {}, {}, {}
        self.wanted, self.deadline, self.is_any_gone = (), inf, False
        self.on_error(error)

    def node_changed(self, old: NodeRegister | None, new: NodeRegister) -> None:
        """Update the ring after a node register changed."""
        is_live = new.status.live
        if self._is_passive and is_live and (old is None or old.address == new.address):
            return  # the common case in a process with many nodes
        try:
            own = self._listener(self._me)
            if own is None or not self._count:  # a process that cannot accept connections makes none
                return
            before = old.listener if old is not None and old.status.live else None
            after = new.listener if is_live else None
            if before != after and self._move_listener(new.node_id, before, after, own):
                self._has_changed = True
                self.deadline = min(self.deadline, self._change_at)
        except Exception as error:
            self.disable(error)

    def _move_listener(
        self, node_id: NodeId, before: Address | None, after: Address | None, own: Address
    ) -> bool:
        """Replace a node's listener, which is `None` unless it is live. Return whether the ring changes."""
        precedes_this_node = node_id < self._me  # in one process, the lowest id manages the connections
        may_have_managed = before == own and precedes_this_node
        if node_id == self._me or before in self._successors or may_have_managed:
            self._is_outdated = True
            return True
        if after == own:
            if precedes_this_node:
                self._is_passive, self._successors = True, []
            return precedes_this_node
        return after is not None and self._insert(after, own)

    def tick(self, now: float) -> list[NodeId]:
        """Run due timers. Return the nodes to ping, because a listener must be verified before connecting."""
        if now < self.deadline:
            return []
        try:
            if self._has_changed and now >= self._change_at:
                self._has_changed, self._change_at = False, now + CHANGE_INTERVAL
                self._ping_rounds = 0
                if self._is_outdated:
                    self._rebuild_successors()
            self._update_wanted(now)
            self._ping_rounds += 1
            return self._representatives(
                successor for successor in self._successors if successor not in self._reached
            )
        except Exception as error:
            self.disable(error)
            return []

    def answered(self, node_id: NodeId, address: Address, now: float) -> None:
        """Record an ack for a ping that was sent only to `address`."""
        register = self._replica.nodes.get(node_id) if self._count else None
        if register is None or register.address != address or (listener := register.listener) is None:
            return
        try:
            # The mark changes if a process of another release takes over the port.
            if self._reached.get(listener) is not register.is_listener_marked:
                if len(self._reached) > 2 * len(self._live):
                    for unused in self._reached.keys() - map(self._listener, self._live.ids):
                        del self._reached[unused]
                self._reached[listener] = register.is_listener_marked
                if listener in self._successors:
                    self._update_wanted(now)
            if self.is_any_gone and listener in self._known:
                self._known[listener].was_open = False  # the process is alive but refuses TCP
                self._update_wanted(now)
        except Exception as error:
            self.disable(error)

    def suspect(self, node_id: NodeId, now: float) -> list[NodeId]:
        """Check over TCP whether a suspect with a reportedly closed UDP port is alive.

        This needs a new connection: an existing one may be half-open if a firewall lost its state and drops
        the FIN or RST. If the suspect's listener is unverified, return other nodes to ping instead. If their
        ports are also reported closed, the likely cause is a firewall that rejects all datagrams.
        """
        listener = self._listener(node_id) if self._count else None
        if listener is None or node_id in self._suspects or len(self._suspects) >= MAX_SUSPECTS:
            return []
        try:
            if listener not in self._reached:
                return self._representatives(
                    successor for successor in self._successors if successor in self._reached
                )
            is_new = listener not in self._suspects.values()
            self._suspects[node_id] = listener
            if is_new and listener in self._known and self._known[listener].is_open:
                self._attempt(self._known[listener])
            self._update_wanted(now)
        except Exception as error:
            self.disable(error)
        return []

    def check(self, node_id: NodeId, now: float) -> None:
        """Open a new connection to a suspect's process. An existing one stays open when a machine is lost."""
        listener = None if self._is_passive else self._listener(node_id)
        if listener is None or listener == self._listener(self._me):
            return
        try:
            self._checks.pop(listener, None)
            if len(self._checks) >= MAX_CHECKS:
                del self._checks[next(iter(self._checks))]
            self._attempts += 1
            is_marked = self._replica.nodes[node_id].is_listener_marked
            self._checks[listener] = Attempt(listener, self._attempts, is_check=True, is_marked=is_marked)
            self._update_wanted(now)
        except Exception as error:
            self.disable(error)

    def suspicion_ended(self, node_id: NodeId, now: float) -> None:
        """Release the connections requested by `suspect` and `check`, unless they are still needed."""
        try:
            before = len(self._suspects) + len(self._checks)
            self._suspects.pop(node_id, None)
            if self._checks:
                needed = set(map(self._listener, self._live.suspects))
                self._checks = {
                    listener: check for listener, check in self._checks.items() if listener in needed
                }
            if len(self._suspects) + len(self._checks) < before:
                self._update_wanted(now)
        except Exception as error:
            self.disable(error)

    def changed(self, attempt: Attempt, change: TcpEvent, now: float) -> bool:
        """Handle a connection event. Return false if the attempt is obsolete."""
        if attempt not in self.wanted:
            return False
        try:
            if not attempt.is_check:
                self._known[attempt.listener].note(change, now)
            elif change is not TcpEvent.OPENED:
                del self._checks[attempt.listener]
            self._update_wanted(now)
        except Exception as error:
            self.disable(error)
            return False
        return True

    def shows_alive(self, node_id: NodeId) -> bool:
        """Return whether a suspect's process accepted a connection after the closed-port report."""
        connection = self._known.get(self._suspects[node_id]) if node_id in self._suspects else None
        return connection is not None and connection.is_open

    def is_reconnecting(self, node_id: NodeId) -> bool:
        """Return whether the connection to a node's process closed and a reconnect is pending."""
        connection = self._connection(node_id)
        return connection is not None and connection.was_open and connection.is_wanted

    def has_closed(self, node_id: NodeId) -> bool:
        """Return whether the connection to a node's process has closed, and none has opened since."""
        connection = self._connection(node_id)
        return connection is not None and connection.was_open

    def shows_gone(self, node_id: NodeId) -> bool:
        """Return whether a node's process closed its connection and refused the reconnect."""
        connection = self._connection(node_id)
        return connection is not None and connection.is_gone

    def nodes_at(self, listener: Address) -> list[NodeId]:
        """Return the live nodes that share a listener.

        The local node is excluded, so that it cannot declare itself dead after taking over the address.
        """
        return [peer for peer in self._live.ids if peer != self._me and self._listener(peer) == listener]

    def _representatives(self, listeners: Iterable[Address]) -> list[NodeId]:
        """Return one live node for each listener."""
        return [nodes[0] for listener in listeners if (nodes := self.nodes_at(listener))]

    def _rebuild_successors(self) -> None:
        self._is_outdated, self._is_passive, self._successors = False, False, []
        own = self._listener(self._me)
        for node_id in self._live.ids:
            listener = self._listener(node_id)
            if listener == own and node_id < self._me:
                self._is_passive, self._successors = True, []
                return
            if listener is not None and own is not None and listener != own:
                self._insert(listener, own)

    def _insert(self, listener: Address, own: Address) -> bool:
        """Add a listener to the successors if it is among the nearest on the ring. Return whether it is."""
        if listener in self._successors:
            return False
        self._successors.append(listener)
        self._successors.sort(key=lambda address: (_position(address) - _position(own)) % 2**64)
        return len(self._successors) <= self._count or self._successors.pop() != listener

    def _update_wanted(self, now: float) -> None:
        """Recompute `wanted` and `deadline`."""
        known: dict[Address, Connection] = {}
        for listener in chain(self._successors, self._suspects.values()):
            if listener in self._reached and listener not in known:
                known[listener] = self._known.get(listener) or Connection()
                if not known[listener].is_wanted and known[listener].retry_at <= now:
                    self._attempt(known[listener])
        self._known = known
        self.is_any_gone = any(connection.is_gone for connection in known.values())
        self.wanted = (
            *(
                Attempt(listener, connection.number, is_marked=self._reached[listener])
                for listener, connection in known.items()
                if connection.is_wanted
            ),
            *self._checks.values(),
        )
        self.deadline = self._change_at if self._has_changed else inf
        if any(successor not in self._reached for successor in self._successors):
            delay = backoff(self._ping_rounds // PINGS_PER_STEP, initial=STABLE_AFTER, maximum=MAX_BACKOFF)
            self.deadline = min(self.deadline, now + delay)  # to ping them again
        for connection in known.values():
            if now < connection.retry_at < self.deadline:
                self.deadline = connection.retry_at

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
    """Return the position of a process in the ring."""
    return hash_bytes(pack_address(listener))
