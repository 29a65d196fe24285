"""A simulated process: its node, receive buffer, clock and CPU share."""

from collections import deque
from dataclasses import dataclass, field

from gossipgroups.protocol.groups.rules import Command
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from gossipgroups.testing.connections import SimulatedConnections
from gossipgroups.testing.medium import BOOKKEEPING_BYTES, BUFFER_BYTES
from sims.engine.clock import Clock


@dataclass(frozen=True, slots=True)
class Cost:
    """The CPU cost of a process's work, in seconds."""

    turn: float = 0.0005
    """Cost per turn. Datagrams that arrive during a turn are batched into the next one."""
    received: float = 0.0
    """Cost per datagram received."""
    sent: float = 0.0
    """Cost per datagram sent."""
    merged: float = 0.0
    """Cost per register merged."""
    published: float = 0.0
    """Cost per live node in a turn that has changed the state, for which a coordinator takes a snapshot."""


@dataclass(eq=False, slots=True)
class Process:
    """A process that runs one node. Only the simulation changes it."""

    number: int
    """The process's position in start order, counting from 1."""
    node: Node
    address: Address
    clock: Clock
    cost: Cost
    share: float = 1.0
    """The fraction of a core available. At 0.1, all work takes ten times as long."""
    buffer_bytes: int = BUFFER_BYTES
    inbox: deque[tuple[bytes, Address]] = field(default_factory=deque)
    inbox_bytes: int = 0
    overflows: int = 0
    """Datagrams lost because the socket's buffer was full."""
    refusals: list[tuple[Address, bytes]] = field(default_factory=list)
    turn_at: float = float("inf")
    busy_until: float = 0.0
    paused: bool = False
    blocked: bool = False
    held: list[tuple[bytes, Address]] = field(default_factory=list)
    """Outgoing datagrams that are queued until the socket is unblocked."""
    running: bool = True
    give_up_at: float | None = None
    """The deadline for a graceful leave, or `None` if the process is not stopping."""
    operations: dict[int, Command] = field(default_factory=dict)
    """The submitted operations, by number."""
    connections: SimulatedConnections | None = None
    """The TCP connections, or `None` if they are disabled."""
    suspended_at: float | None = None
    """When its machine was suspended, which stops its clock."""

    @property
    def host(self) -> str:
        """The host's IP address."""
        return self.address.host

    @property
    def name(self) -> str:
        """The node name and port, which stay the same across restarts."""
        return f"{self.node.state.own.name}:{self.address.port}"

    @property
    def is_up(self) -> bool:
        """Whether the process is running and not shutting down."""
        return self.running and self.give_up_at is None

    def take(self, datagram: bytes, source: Address) -> bool:
        """Buffer an incoming datagram. Return `False` if the receive buffer is full."""
        size = len(datagram) + BOOKKEEPING_BYTES
        if self.inbox_bytes + size > self.buffer_bytes:
            self.overflows += 1
            return False
        self.inbox_bytes += size
        self.inbox.append((datagram, source))
        return True

    def read(self) -> deque[tuple[bytes, Address]]:
        """Drain the receive buffer. Return no datagrams while the socket is blocked."""
        if self.blocked:
            return deque()
        inbox, self.inbox, self.inbox_bytes = self.inbox, deque(), 0
        return inbox
