"""Factories for nodes and registers, and a node-level adapter for the simulator."""

import random
from collections.abc import Callable, Iterable
from hashlib import blake2b
from itertools import count
from unittest.mock import Mock

from hypothesis import strategies as st

from gossipgroups.config import Config
from gossipgroups.events import Event
from gossipgroups.protocol.batching.delayed_updates import DelayedUpdates
from gossipgroups.protocol.batching.schedule import BatchSchedule
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.grace import GRACE_INDEX
from gossipgroups.protocol.groups.limits import LIMITS, Limits
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.groups.rules import Command
from gossipgroups.protocol.groups.view import MemberChange
from gossipgroups.protocol.ids import Address, NodeId, Peer
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.registers import GroupRegister, MembershipRegister, NodeRegister, Register
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.swim.order import ProbeOrder
from gossipgroups.protocol.wire.codec import pack_payload, pack_section, unpack_payload
from gossipgroups.protocol.wire.header import Header, Message, unpack_header
from gossipgroups.protocol.wire.messages import Proof, Section
from gossipgroups.protocol.wire.seal import TaggedSeal
from gossipgroups.transport.udp.interface import QUOTED
from sims.engine import Clock, Cost, Process, Simulation

CLUSTER = "c"
NOTHING = b"\xc0"
"""The encoded capabilities `None`."""


def an_id(number: int) -> NodeId:
    """Return an id that sorts by `number`, with a hashed suffix so that XOR digests do not cancel."""
    node_id = bytearray(
        number.to_bytes(2, "big") + blake2b(number.to_bytes(2, "big"), digest_size=6).digest()
    )
    node_id[GRACE_INDEX] = 0
    return NodeId(bytes(node_id))


def number_of(node_id: NodeId) -> int:
    return int.from_bytes(node_id[:2], "big")


def an_address(number: int) -> Address:
    return Address(f"10.0.{number // 250}.{number % 250 + 1}", 7946)


def a_peer(number: int) -> Peer:
    return Peer(an_id(number), an_address(number))


def a_node(number: int, incarnation: int = 0, status: Status = Status.ALIVE) -> NodeRegister:
    return NodeRegister(an_id(number), incarnation, status, an_address(number), f"n{number}")


def delayed_updates(me: int) -> DelayedUpdates:
    """Return the update queue of a node that is not batching yet."""
    schedule = BatchSchedule(ProbeOrder(an_id(me), 1.0), LiveSet(), Config.lan())
    return DelayedUpdates(schedule, lambda group: True)


def a_record(
    group: str,
    member: str,
    node: int,
    *,
    clock: int = 1,
    epoch: int = 1,
    capabilities: bytes | None = NOTHING,
) -> MembershipRegister:
    return MembershipRegister(group, member, clock, an_id(node), epoch, capabilities)


def a_live_set(*numbers: int) -> LiveSet:
    live = LiveSet()
    for number in numbers:
        live.add(an_id(number))
    return live


def replica_of(registers: Iterable[Register]) -> Replica:
    replica = Replica()
    for register in registers:
        replica.merge(register)
    return replica


_numbers = count(1)


def compared(replica: Replica) -> set[Register]:
    """Return the registers that take part in anti-entropy."""
    return {register for bucket in replica.compared for register in bucket.values()}


def sealed(sender: int, to: NodeId, *sections: Section) -> bytes:
    """Return a datagram from node `sender` with a fresh sequence number."""
    return sealed_as(Header(an_id(sender), to, next(_numbers)), *sections)


def sealed_as(header: Header, *sections: Section) -> bytes:
    payload = pack_payload([pack_section(section) for section in sections])
    return TaggedSeal(CLUSTER).seal(header.pack(), payload)


def meet(node: Node, number: int, now: float = 0.0, *, address: Address | None = None) -> None:
    """Make `node` validate the address of peer `number`."""
    peer = Peer(an_id(number), address or an_address(number))
    proof = Proof(node._filter._cookies.make(peer, node._time(now)))
    assert node.receive(sealed(number, node.node_id, proof), peer.address, now) is None
    assert node._filter.is_validated(peer)


def opened(datagram: bytes) -> Message:
    header, payload = TaggedSeal(CLUSTER).open(datagram)
    return Message(*unpack_header(header), unpack_payload(payload))


# Few keys and small counters, so that registers collide and depend on each other.
_small = st.integers(0, 3)
_groups = st.sampled_from(["g", "h"])
node_registers = st.builds(a_node, _small, _small, st.sampled_from(Status))
group_registers = st.builds(GroupRegister, _groups, _small)
membership_registers = st.builds(
    a_record,
    _groups,
    st.sampled_from(["a", "b"]),
    _small,
    clock=_small,
    epoch=_small,
    capabilities=st.sampled_from([None, NOTHING, b"\x01"]),
)
registers: st.SearchStrategy[Register] = st.one_of(node_registers, group_registers, membership_registers)


class Quoted(bytes):
    """A datagram quoted in an ICMP port-unreachable error."""


class _RoutedSimulation(Simulation):
    """A simulation without CPU cost, whose `Wire` routes each datagram."""

    def __init__(self, wire: Wire, seed: int) -> None:
        super().__init__(seed, cost=Cost(turn=0.0))
        self._wire = wire

    def _send(self, process: Process, datagram: bytes, target: Address, at: float) -> None:
        self._wire._route(process.node, datagram, target)

    def _lag(self) -> float:
        return self._wire.lag

    def _called(self, process: Process) -> None:
        self._wire.events[process.node] += process.node.events()
        self._wire.outcomes[process.node] += process.node.outcomes()


class Wire:
    """Runs bare nodes in `sims.engine`, without TCP and with one turn per datagram.

    Each datagram arrives after `delay` seconds, unless `cut(source, target)` is true.
    """

    def __init__(
        self,
        nodes: int = 0,
        *,
        seed: int = 1,
        config: Config = Config.lan(),
        delay: float = 0.001,
        limits: Limits = LIMITS,
    ) -> None:
        self.simulation = _RoutedSimulation(self, seed)
        self.limits = limits
        self.config = config
        self.delay = delay
        self.lag = 0.0
        self.nodes: list[Node] = []
        self.events: dict[Node, list[Event]] = {}
        self.outcomes: dict[Node, list[Outcome]] = {}
        self.closed_ports_answer = False
        self.cut: Callable[[Node, Node], bool] = lambda source, target: False
        self.translated: dict[Node, Address] = {}
        """The source address of each node behind a NAT."""
        self.sent: list[tuple[float, Node, bytes, Address]] = []
        self._processes: dict[Node, Process] = {}
        self._random = random.Random(seed)
        self._at: dict[Address, Node] = {}
        for _ in range(nodes):
            self.add(seeds=self.nodes[:1])

    @property
    def now(self) -> float:
        return self.simulation.now

    def add(self, *, seeds: Iterable[Node] = (), address: Address | None = None) -> Node:
        """Start a node at a new address, or at `address`."""
        number = len(self.nodes)
        where = address or an_address(number)
        node = Node(
            name=f"n{number}",
            address=where,
            seal=TaggedSeal(CLUSTER),
            config=self.config,
            random=random.Random(self._random.random()),
            now=self.now,
            limits=self.limits,
        )
        self.nodes.append(node)
        self._processes[node] = self.simulation.adopt(node, an_address(number), Clock())
        self._at[where] = node
        self.events[node] = []
        self.outcomes[node] = []
        node.seek(tuple(seed.state.own.address for seed in seeds), self.now)
        self.turn(node)
        return node

    def submit(self, node: Node, command: Command) -> int:
        number = node.submit(command, self.now)
        self.turn(node)
        return number

    def crash(self, node: Node) -> None:
        self.simulation.crash(self._processes[node])

    def pause(self, node: Node) -> None:
        self.simulation.pause(self._processes[node])

    def resume(self, node: Node) -> None:
        self.simulation.resume(self._processes[node])
        self.turn(node)

    def last_sent(self, node: Node, target: Node) -> bytes:
        address = target.state.own.address
        return next(data for _, source, data, to in reversed(self.sent) if (source, to) == (node, address))

    def turn(self, node: Node) -> None:
        """Run one turn of a node immediately."""
        process = self._processes[node]
        process.turn_at = self.now
        self.simulation._turn(process)

    def source_of(self, node: Node, target: Address) -> Address:
        """Return the source address that `target` sees."""
        return self.translated.get(node, node.state.own.address)

    def run(self, seconds: float) -> None:
        self.simulation.advance(seconds)

    def run_until(self, condition: Callable[[], bool], within: float) -> bool:
        """Run until `condition` holds, checking it after every turn. Return false on timeout."""
        until = self.now + within
        while not condition():
            if not self.simulation.step(until):
                return condition()
        return True

    @property
    def running(self) -> list[Node]:
        return [node for node in self.nodes if self._processes[node].running]

    def agree(self) -> bool:
        """Return whether all running nodes have equal replicas and consider exactly each other live."""
        nodes = self.running
        return len({node.state.replica.digest for node in nodes}) == 1 and all(
            set(node.state.live.ids) == {peer.node_id for peer in nodes} for node in nodes
        )

    def _route(self, node: Node, datagram: bytes, target: Address) -> None:
        self.sent.append((self.now, node, datagram, target))
        receiver = self._at.get(target)
        if receiver is None or not self._processes[receiver].running:
            if self.closed_ports_answer:
                self._push(self.now + 2 * self.delay, node, Quoted(datagram), target)
        elif not self.cut(node, receiver):
            self._push(self.now + self.delay, receiver, datagram, self.source_of(node, target))

    def _push(self, at: float, node: Node, datagram: bytes, address: Address) -> None:
        self.simulation.at(at, self._deliver, self._processes[node], datagram, address)

    def _deliver(self, process: Process, datagram: bytes, address: Address) -> None:
        if isinstance(datagram, Quoted):
            process.refusals.append((address, datagram[:QUOTED]))
        else:
            process.take(datagram, address)
        if process.running and not process.paused:
            self.turn(process.node)


def change_of(event, node=1):
    """Return the change from which a watch derives a join or a leave."""
    group, member = event.group_id, event.member_id
    if hasattr(event, "reason"):
        return MemberChange(
            group, member, None, None, event.converged, Mock(get=lambda node_id, default: event.reason)
        )
    return MemberChange(group, member, a_record(group, member, node), None, event.converged)
