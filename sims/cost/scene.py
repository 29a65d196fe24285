"""The node under test and its peers in an idle cluster.

The simulator bootstraps the cluster, so the node has realistic state and validated peer addresses. The node
sends no probes unless a case advances time. CPU time covers complete turns: receive, tick, send, and draining
events and outcomes.
"""

import time
from collections.abc import Iterable, Sequence

from gossipgroups.config import Config
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.keys import KeyRing
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.wire.codec import pack_payload, pack_section
from gossipgroups.protocol.wire.header import pack_header
from gossipgroups.protocol.wire.messages import Section
from gossipgroups.protocol.wire.seal import make_seal
from sims.engine import Simulation, address_of
from sims.engine.simulation import CLUSTER
from sims.measures.cluster import join_all, make_whole

GROUP = "measured"
NEVER = 1e8
"""An interval in seconds that outlasts any benchmark."""
QUIET = Config.lan().but(probe_period=NEVER, seed_interval=NEVER)
OWN = address_of(0)
DRAIN = 30.0
"""Virtual seconds allowed for startup gossip to finish."""
FIRST_SEQUENCE_NUMBER = 1 << 20
"""Initial sequence number, above any that the peers have used."""
STEP = 1e-6
"""Default clock advance per turn, in seconds."""

Sent = list[tuple[bytes, Address]]


class Scene:
    """The node under test, its peers and the accumulated timings."""

    def __init__(
        self,
        nodes: int,
        keys: KeyRing | None,
        own: Address = OWN,
        members: Sequence[Address] = (),
    ) -> None:
        simulation = Simulation(seed=1, config=QUIET, keys=keys)
        addresses = [*members, *(address_of(index) for index in range(len(members) + 1, nodes))]
        target = simulation.start(own)
        peers = [simulation.start(address, seeds=[own]) for address in addresses]
        make_whole(simulation)
        join_all(simulation, [target, *peers], GROUP)
        simulation.advance(DRAIN)
        self.node = target.node
        self.members = [process.node for process in peers]
        """The other nodes. Those at the given addresses come first."""
        self.member = self.members[0]
        self.source = addresses[0]
        self.spent = 0.0
        """Total CPU seconds of the timed turns."""
        self.timed = 0
        """Number of timed turns."""
        self.stamps = 0
        """Number of view versions generated for acknowledgement bitmaps."""
        self._seal = make_seal(CLUSTER, keys, simulation.random.randbytes)
        self._now = target.clock.read(simulation.now)
        self._number = FIRST_SEQUENCE_NUMBER

    @property
    def digest(self) -> int:
        """The replica digest, which is the same on every node."""
        return self.node.state.replica.digest

    def begin(self) -> None:
        """Reset the timings."""
        self.spent, self.timed = 0.0, 0

    def datagram(self, *sections: Section) -> bytes:
        """Build the first peer's next datagram to the node."""
        return self.datagram_from(self.member.node_id, *sections)

    def datagram_from(self, sender: NodeId, *sections: Section) -> bytes:
        """Build a datagram from `sender` to the node."""
        self._number += 1
        header = pack_header(sender, self.node.node_id, self._number)
        return self._seal.seal(header, pack_payload([pack_section(section) for section in sections]))

    def turn(self, *datagrams: bytes, step: float = STEP, timed: bool = True) -> Sent:
        """Advance the clock, deliver datagrams from the first peer, and return the node's output."""
        arrived = [(datagram, self.source) for datagram in datagrams]
        return self.turn_at(self._now + step, arrived, timed=timed)

    def turn_at(self, now: float, arrived: Sent, *, timed: bool = True) -> Sent:
        """Run a turn at `now` with datagrams from any source, and return the node's output."""
        self._now = now
        started_at = time.process_time()
        sent = run_turn(self.node, arrived, now)
        spent = time.process_time() - started_at
        if timed:
            self.spent += spent
            self.timed += 1
        return sent

    def next_turn(self, arrived: Iterable[tuple[bytes, Address]]) -> Sent:
        """Run the next turn without timing it, and return the node's output."""
        self._now += STEP
        return run_turn(self.node, arrived, self._now)


def run_turn(node: Node, arrived: Iterable[tuple[bytes, Address]], now: float) -> Sent:
    """Drive one turn as the runtime does. Raises `AssertionError` if a datagram is rejected."""
    for datagram, source in arrived:
        refused = node.receive(datagram, source, now)
        assert refused is None, refused
    node.tick(now)
    sent = node.datagrams(now)
    node.events()
    node.outcomes()
    node.next_deadline()
    return sent
