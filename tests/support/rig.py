"""A harness for testing one node's failure detector in isolation."""

import random

from gossipgroups.config import Config
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.detector import Detector
from gossipgroups.protocol.swim.dissemination import RumourQueue
from gossipgroups.protocol.swim.probe import Purpose
from gossipgroups.protocol.wire.codec import pack_payload, unpack_payload
from gossipgroups.protocol.wire.messages import SILENT, Accusation, Accusations, Ping, PingReq, Section
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import TaggedSeal
from tests.support.nodes import CLUSTER, a_node, a_peer, an_address, an_id, opened

CONFIG = Config.lan().but(connections=0)
TIMEOUT, PERIOD = CONFIG.probe_timeout, CONFIG.probe_period
SHORTEST = CONFIG.suspicion_multiplier * PERIOD
ME = 0
TARGET = 1


class Rig:
    """One node's prober and detector, in a cluster of the given size.

    Unless `rounds` is true, periodic probes are postponed so that only the test's probes run.
    """

    def __init__(self, nodes: int, *, me: int = ME, config: Config = CONFIG, rounds: bool = False) -> None:
        self.state = State(an_id(me), config.forget_after)
        self.rumours = RumourQueue()
        self.outbox = Outbox(an_id(me), TaggedSeal(CLUSTER))
        self.gossiped: list[NodeRegister] = []
        self.detector = Detector(
            an_id(me),
            self.state.replica,
            self.state.live,
            self.rumours,
            self.outbox,
            config,
            random.Random(3),
            self.learn,
        )
        self.prober = self.detector.prober
        for number in (me, *range(nodes)):
            self.learn(a_node(number), 0.0)
        self.gossiped.clear()
        if not rounds:
            self.prober.order.done(self.state.live, 10**6, 0.0)

    def learn(
        self,
        register: NodeRegister,
        now: float,
        *,
        gossip: bool = True,
        accuser: NodeId | None = None,
        why: str = "",
    ) -> bool:
        if self.state.merge(register, now, accuser=accuser) is None:
            return False
        if register.node_id != self.state.own.node_id:
            self.detector.status_changed(register, now)
        if gossip:
            self.gossiped.append(register)
        return True

    def status(self, number: int = TARGET) -> Status:
        return self.state.replica.nodes[an_id(number)].status

    def sent(self) -> list[tuple[int, Section]]:
        """Drain the outbox and return (destination node number, section) pairs."""
        self.prober.send_acks()
        numbers = {an_address(number): number for number in range(1000)}
        return [
            (numbers[address], section)
            for datagram, address in self.outbox.drain(lambda room: [], lambda peer: b"")
            for section in opened(datagram).sections
        ]

    def probe(self, purpose: Purpose = Purpose.ROUND, now: float = 0.0) -> Ping:
        self.detector.probe(an_id(TARGET), purpose, now)
        ((number, ping),) = self.sent()
        assert number == TARGET
        assert isinstance(ping, Ping)
        return ping

    def relay_ping(self, origin: int = 2, number: int = 50, target: int = TARGET) -> int:
        """Deliver a ping request and return the number of the relayed ping."""
        self.prober.on_ping_req(a_peer(origin), PingReq(number, an_id(target)), 0.0)
        ((to, ping),) = self.sent()
        assert to == target
        assert isinstance(ping, Ping)
        return ping.number

    def relays(self, now: float) -> dict[int, PingReq]:
        """Advance to `now` and return the ping requests sent, by relay."""
        self.detector.tick(now)
        return {number: section for number, section in self.sent() if isinstance(section, PingReq)}

    def deadline(self, now: float) -> float:
        return min(self.prober.next_round_at(now), self.prober.deadline, self.detector.deadline)

    def accusations(self) -> list[Accusation]:
        packed = self.rumours.take(1300, 1, lambda register: 0)
        return [
            accusation
            for section in unpack_payload(pack_payload(packed))
            if isinstance(section, Accusations)
            for accusation in section.accusations
        ]


def an_accusation(
    accuser: int, incarnation: int = 0, evidence: int = SILENT, subject: int = TARGET
) -> Accusation:
    return Accusation(an_id(subject), incarnation, an_id(accuser), evidence)
