"""Distinguishes processes that have exited from those that are out of reach.

A node with jobs holds an idle TCP connection to each peer's process, called a *watch*. It must see each exit
itself, because in a scale-down the other witnesses exit too.

- **Closed in order:** the process has exited, even if its address then vanishes, as a pod's does.
- **Open, reset or never opened:** the process may be running, although a firewall reports its port as closed.
- **No watch:** the failure detector decides, for which a closed port is an exit. It also decides for a
  process on this machine whose watch is not open, because no firewall stands between the two.
"""

from collections.abc import Callable, Iterable, KeysView
from dataclasses import dataclass, field
from itertools import islice
from math import inf

from gossipgroups.protocol.backoff import backoff
from gossipgroups.protocol.ids import Address, NodeId, Peer
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.swim.connections import MAX_BACKOFF, STABLE_AFTER, Attempt, TcpEvent

MAX_WATCHES = 64
MAX_REMEMBERED = 1024
"""Limit on the remembered exits. A peer needs only the recent ones."""
RETRY_DELAY = 1.0
"""Seconds before a watch is opened again. A dying process could still accept an earlier attempt."""


@dataclass(eq=False, repr=False, slots=True)
class _Watch:
    node_ids: list[NodeId] = field(default_factory=list)
    target: NodeRegister | None = None
    """A live node of the process, if it has one."""
    is_late: bool = False
    """Whether it has waited for a free place, and has never opened. Its process may have exited meanwhile."""
    attempt: Attempt | None = None
    """The connection, while it is pending or open."""
    opened_at: float = inf
    retry_at: float = -inf
    failures: int = 0
    """Connections since the last stable one."""
    pings: int = 0
    """Pings that have not verified the address yet."""


class Exits:
    """One node's watches, and the exits that it knows of. Times are in seconds on the node's clock."""

    def __init__(self, is_authentic: Callable[[Peer], bool], ping: Callable[[NodeId, float], None]) -> None:
        self.wanted: tuple[Attempt, ...] = ()
        """The connections that the transport should open and maintain."""
        self.deadline = inf
        """When `connect` must be called again."""
        self._is_authentic = is_authentic
        self._ping = ping
        self._watches: dict[Address, _Watch] = {}
        self._exited_at: dict[NodeId, float] = {}
        """When this node learnt of each exit, oldest first."""
        self._attempts = 0

    def __contains__(self, node_id: NodeId) -> bool:
        return node_id in self._exited_at

    @property
    def node_ids(self) -> KeysView[NodeId]:
        """The nodes that are known to have exited."""
        return self._exited_at.keys()

    def add(self, node_ids: Iterable[NodeId], now: float) -> None:
        """Record that these nodes have exited."""
        for node_id in node_ids:
            self._exited_at.setdefault(node_id, now)
        while len(self._exited_at) > MAX_REMEMBERED:
            del self._exited_at[next(iter(self._exited_at))]

    def refute(self, node_id: NodeId, alive_at: float) -> bool:
        """Discard an exit if the node was alive afterwards, and return whether there was one."""
        is_refuted = self._exited_at.get(node_id, inf) <= alive_at
        if is_refuted:
            del self._exited_at[node_id]
        return is_refuted

    def latest(self, count: int) -> list[NodeId]:
        """Return the nodes that have exited most recently."""
        return list(islice(reversed(self._exited_at), count))

    def reconnect(self) -> None:
        """Close all watches, because this node's new address has silently broken them."""
        self._watches.clear()

    def is_connected(self, node_id: NodeId) -> bool:
        """Return whether a node's watch is open."""
        return any(node_id in watch.node_ids for watch in self._watches.values() if watch.opened_at < inf)

    def is_watched(self, node_id: NodeId) -> bool:
        """Return whether a node has a watch that could have seen its exit, had the network allowed that."""
        return any(node_id in watch.node_ids for watch in self._watches.values() if not watch.is_late)

    def choose(self, live: Iterable[NodeRegister], absent: Iterable[NodeId]) -> None:
        """Watch the first of these live nodes, and keep the open watches of the absent ones.

        The closure of a connection can arrive after the closed port that has caused the death.
        """
        missed = set(absent)
        before = self._watches
        self._watches = {
            listener: watch
            for listener, watch in before.items()
            if watch.opened_at < inf and not missed.isdisjoint(watch.node_ids)
        }
        for watch in self._watches.values():
            watch.target = None
        for listener, nodes in _first_processes(live).items():
            watch = before.get(listener) or _Watch(is_late=len(before) >= MAX_WATCHES)
            node_ids = [*filter(missed.__contains__, watch.node_ids), *(one.node_id for one in nodes)]
            if not set(node_ids).issubset(watch.node_ids):
                # A restarted process can have the same listener, so an older connection says nothing of it.
                watch = _Watch(is_late=watch.is_late)
            self._watches[listener], watch.node_ids = watch, node_ids
            watch.target = nodes[0]

    def connect(self, now: float) -> None:
        """Open the chosen watches that are due, and update `wanted` and `deadline`."""
        self.deadline = inf
        for listener, watch in self._watches.items():
            if watch.attempt is None and watch.target is not None:
                if watch.retry_at <= now or watch.pings:
                    self._open(watch, listener, watch.target, now)
                if watch.attempt is None:
                    self.deadline = min(self.deadline, watch.retry_at)
        wanted = tuple(watch.attempt for watch in self._watches.values() if watch.attempt is not None)
        if wanted != self.wanted:
            self.wanted = wanted

    def _open(self, watch: _Watch, listener: Address, node: NodeRegister, now: float) -> None:
        """Connect to a verified address. Without keys, a register could point anywhere, so ping it first."""
        if self._is_authentic(node.peer):
            self._attempts += 1
            watch.attempt = Attempt(
                listener, self._attempts, is_marked=node.is_listener_marked, is_watch=True
            )
            watch.pings = 0
        elif watch.retry_at <= now:
            self._ping(node.node_id, now)
            watch.retry_at, watch.pings = now + _delay_after(watch.pings), watch.pings + 1

    def changed(self, attempt: Attempt, change: TcpEvent, now: float) -> None:
        """Handle an event on a watch. Call `connect` afterwards."""
        watch = self._watches.get(attempt.listener)
        if watch is None or watch.attempt != attempt:
            return
        if change is TcpEvent.OPENED:
            watch.opened_at, watch.is_late = now, False
            for node_id in watch.node_ids:
                self.refute(node_id, now)
            return
        if now - watch.opened_at >= STABLE_AFTER:
            watch.failures = 0
        # A listener that is full closes each connection at once, so a repeated closure shows nothing.
        if change is TcpEvent.ENDED and not watch.failures:
            self.add(watch.node_ids, now)
        watch.attempt, watch.opened_at = None, inf
        watch.retry_at, watch.failures = now + _delay_after(watch.failures), watch.failures + 1


def _delay_after(failures: int) -> float:
    return backoff(failures, initial=RETRY_DELAY, maximum=MAX_BACKOFF)


def _first_processes(nodes: Iterable[NodeRegister]) -> dict[Address, list[NodeRegister]]:
    """Group the leading nodes by their listeners, of which there are at most `MAX_WATCHES`."""
    processes: dict[Address, list[NodeRegister]] = {}
    for node in nodes:
        if (listener := node.listener) is not None:
            if len(processes) == MAX_WATCHES and listener not in processes:
                break
            processes.setdefault(listener, []).append(node)
    return processes
