"""A simulated cluster in which one member is behind a queue."""

from gossipgroups.config import Config
from gossipgroups.protocol.wire.messages import Ack
from gossipgroups.testing import Constant, Line
from sims.engine import Simulation, Watcher
from sims.measures.cluster import start_nodes

ROUND_TRIP = 0.08
SETTLED_LAN = Config.lan().but(probe_timeout=0.1)
LOSS_LIMIT = 10


class Observers(Watcher):
    """What the other nodes conclude about the last one. Those of a release have their own event classes."""

    def __init__(self):
        self.member = None
        self.evictions = 0
        self.was_suspected = False
        self.busy_nodes = set()

    def called(self, process, events, outcomes):
        if self.member is not None and process is not self.member:
            names = [type(event).__name__ for event in events]
            self.evictions += names.count("NodeFailed")
            self.was_suspected |= "NodeSuspected" in names
            self.busy_nodes |= process.node.state.live.busy


class Cluster:
    """An idle cluster at a round trip of 80 ms, whose last node suffers the faults."""

    def __init__(self, nodes, seed, config=SETTLED_LAN, *, age=6, start=start_nodes):
        self.seen = Observers()
        self.simulation = Simulation(
            seed, config, line=Line(latency=Constant(ROUND_TRIP / 2)), watchers=[self.seen]
        )
        self.period = config.probe_period
        *self.others, self.member = start(self.simulation, nodes)
        self.advance(age + self.simulation.random.random())
        self.seen.member = self.member

    def advance(self, periods):
        self.simulation.advance(periods * self.period)

    def fill_queue(self, delay, periods, direction="egress"):
        """Let the member's delay grow by half a period per period, up to `delay`, and leave it there."""
        lines = getattr(self.simulation.medium, direction)
        for step in range(10 * periods):
            lines[self.member.host] = Line(latency=Constant(min(delay, 0.35 + step / 20) * self.period))
            self.advance(0.1)

    def lose_machine(self):
        self.simulation.crash(self.member, silent=True)
        return self.time_eviction()

    def time_eviction(self):
        began, node_id = self.simulation.now, self.member.node.node_id
        assert self.simulation.advance_until(
            lambda: all(node_id not in other.node.state.live for other in self.others),
            within=100 * self.period,
            every=0.05 * self.period,
        )
        return (self.simulation.now - began) / self.period


def evicts_despite_one_ack(cluster):
    """Silence the member, hand its last peer one late ack, and return whether any node evicts it early."""
    simulation, receiver, node_id = cluster.simulation, cluster.others[-1], cluster.member.node.node_id
    simulation.crash(cluster.member, silent=True)
    assert simulation.advance_until(
        lambda: node_id in receiver.node.state.live.suspects, within=5, every=0.05
    )
    cluster.advance(0.3)
    receiver.node._detector.on_ack(node_id, Ack(77, 0), receiver.clock.read(simulation.now))
    simulation._wake(receiver, simulation.now)
    cluster.advance(2)
    return cluster.seen.evictions > 0
