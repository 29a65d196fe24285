"""A small simulated cluster, which a test takes past a limit and then gives ordinary work."""

import random
from itertools import count

from gossipgroups.config import Config
from gossipgroups.protocol.convergence.operations import Done
from gossipgroups.protocol.groups.rules import Join, Leave, Update
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.messaging.call import GroupAsk
from gossipgroups.protocol.remote_reader import Observer
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.wire.messages import ANSWERED
from gossipgroups.protocol.wire.seal import make_seal
from sims.engine import Clock, Simulation, Watcher, address_of
from sims.engine.simulation import CLUSTER
from sims.measures.cluster import NOTHING, is_whole, make_whole

GROUP = "g"
KEYS = KeyRing([Key(bytes(range(32)))])
PROMPT = 1.0
"""Seconds for a start, a change, a request or a query. A new cluster needs a few round trips."""
DETECTION = 4.0
"""Seconds until every node has found that a machine is lost. A new cluster needs about two."""
RECOVERY = 20.0
"""Seconds until every awareness score is zero. Each answered probe lowers it by one, from at most eight."""
IDLE_RATE = 8
"""Datagrams per node and second once nothing changes. Probes take two, and a lost node a few more."""


def record_calls(monkeypatch, owner, method, *, when):
    """Return a list that gains an item whenever `when` is true of the arguments of a call, before it runs."""
    calls, original = [], getattr(owner, method)

    def recording(*arguments, **keywords):
        if when(*arguments):
            calls.append(arguments)
        return original(*arguments, **keywords)

    monkeypatch.setattr(owner, method, recording)
    return calls


class Cluster(Watcher):
    """Nodes that each have a member in `GROUP`, and echo requests. The first is the seed of the others."""

    def __init__(self, size=4, *, keys=None, clock=0.0, **settings):
        self.simulation = Simulation(1, Config(**settings), keys=keys, watchers=[self])
        self._clock = clock
        self._places = count()
        self._outcomes = set()
        self._replies = {}
        """The datagrams that are on their way to each open query."""
        self.seed = self.start(seeds=[])
        self.add(size - 1)
        self.perform(self.seed, Join(GROUP, self.seed.host, NOTHING, create=True))
        self.simulation.advance(2 * size)  # until the nodes have validated each other's addresses

    def called(self, process, events, outcomes):
        self._outcomes.update((process, outcome) for outcome in outcomes if isinstance(outcome, Done))

    def turned(self, process):
        for request in process.node.messenger.take_incoming():
            self.simulation.reply(process, request, ANSWERED, request.value)

    def sent(self, process, datagram, target, arrivals):
        if target in self._replies and arrivals:
            self._replies[target].append(datagram)

    @property
    def processes(self):
        return list(self.simulation.processes.values())

    @property
    def peers(self):
        """The processes other than the seed."""
        return [process for process in self.processes if process is not self.seed]

    def time_of(self, process):
        return process.clock.read(self.simulation.now)

    def new_address(self):
        return address_of(next(self._places))

    def wait(self, condition, what, within=PROMPT):
        assert self.simulation.advance_until(condition, within, every=0.01), f"{what} took over {within} s"

    def start(self, seeds=None, address=None):
        """Start a node without a member, and without waiting for it."""
        seeds = [self.seed.address] if seeds is None else seeds
        return self.simulation.start(address or self.new_address(), seeds=seeds, clock=Clock(self._clock))

    def add(self, size):
        """Start nodes simultaneously, and return them once their members have joined."""
        added = [self.start() for _ in range(size)]
        make_whole(self.simulation)
        for process in added:
            self.simulation.submit(process, Join(GROUP, process.host, NOTHING, create=True))
        make_whole(self.simulation)
        return added

    def stop(self, *processes):
        """Stop nodes simultaneously, and wait until the others have converged."""
        for process in processes:
            self.simulation.stop(process)
        limit = self.simulation.config.leave_timeout + PROMPT
        self.wait(lambda: not any(process.running for process in processes), "the stop", limit)
        make_whole(self.simulation)

    def perform(self, process, command):
        """Submit an operation, which must converge promptly."""
        done = process, Done(self.simulation.submit(process, command), converged=True)
        self.wait(lambda: done in self._outcomes, command)

    def ask(self, process, to=None):
        """Start a request to members of `GROUP`, by default all."""
        call = GroupAsk(GROUP, "topic", b"value", self.time_of(process) + 5 * PROMPT)
        self.simulation.ask(process, call, to)
        return call

    def query(self):
        """Read the seed's state from a new address, as a command on another machine does."""
        simulation, address = self.simulation, self.new_address()
        rng = random.Random(simulation.random.random())
        observer = Observer(make_seal(CLUSTER, simulation.keys, rng.randbytes), rng)
        replies = self._replies[address] = []
        simulation.silent.add(address.host)  # it has no process, so its port would be reported closed

        def exchange():
            while replies:
                observer.receive(replies.pop(0), simulation.now)
            for datagram, target in observer.datagrams():
                simulation.arrive(datagram, address, target)
            return observer.is_complete

        observer.ask((self.seed.address,))
        self.wait(exchange, "the query")
        del self._replies[address]
        return Snapshot().next(observer.state, 0)

    def do_ordinary_work(self):
        """Check that starts, changes, requests, a query, a stop and a detection work as in a new cluster."""
        make_whole(self.simulation)
        old = self.processes
        deaths = [process.node.stats.deaths for process in old]

        stopping, lost = new = self.start(), self.start()
        self.wait(lambda: all(process.node.joined for process in new), "the start")
        for process in new:
            self.perform(process, Join(GROUP, process.host, NOTHING))
        self._expect_members([*old, *new])

        self.perform(self.seed, Update(GROUP, self.seed.host, b"\x01"))
        assert stopping.node.state.views[GROUP][self.seed.host].capabilities == b"\x01"
        self.perform(self.seed, Leave(GROUP, self.seed.host))
        assert self.seed.host not in stopping.node.state.views[GROUP]
        self.perform(self.seed, Join(GROUP, self.seed.host, NOTHING))

        hosts = {process.host for process in self.processes}
        calls = [self.ask(self.seed), self.ask(stopping)]
        self.wait(lambda: all(call.is_finished for call in calls), "the requests")
        assert [call.values for call in calls] == [dict.fromkeys(hosts, b"value")] * 2

        snapshot = self.query()
        assert set(snapshot.view(GROUP)) == hosts
        assert {node.name for node in snapshot.nodes() if node.status.live} == hosts

        self.simulation.stop(stopping)
        self.wait(lambda: stopping.node.departed and not stopping.running, "the stop")
        self._expect_members([*old, lost])

        # After a fault, Lifeguard deliberately slows detection until a few probes have succeeded.
        scores = [process.node._prober.awareness for process in self.processes]
        self.wait(lambda: not any(awareness.score for awareness in scores), "the recovery", within=RECOVERY)
        self.simulation.crash(lost, silent=True)
        self._expect_members(old, within=DETECTION)
        assert [process.node.stats.deaths for process in old] == deaths

        sent = self.simulation.sent
        self.simulation.advance(2)
        assert self.simulation.sent - sent <= 2 * IDLE_RATE * len(old), "the cluster does not come to rest"

    def _expect_members(self, processes, within=PROMPT):
        self.wait(lambda: is_whole(processes), "convergence", within)
        for process in processes:
            assert set(process.node.reports.reported(GROUP)) == {member.host for member in processes}
