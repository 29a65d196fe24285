"""Thirty hosts converge after mixed faults, with no missed or duplicate callbacks."""

import os
import random
from collections.abc import Callable

import pytest
import trio
from trio.testing import MockClock

from gossipgroups import open_coordinator
from gossipgroups.api.coordinator import Coordinator
from gossipgroups.testing import Line, SimulatedNetwork, Uniform

pytestmark = pytest.mark.long

HOSTS = [f"h{number}" for number in range(1, 31)]
SEEDS = ["h1:7946", "h2:7946", "h3:7946"]
GROUP = "workers"


class Agent:
    """A typical application that tracks the member set through callbacks."""

    def __init__(self) -> None:
        self.coordinator: Coordinator
        self.members: set[str] = set()
        self.violations: list[str] = []

    async def run(self, name: str, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with open_coordinator(name, bind="0.0.0.0:7946", seeds=SEEDS, start_alone=True) as coordinator:
            self.coordinator = coordinator
            coordinator.watch_join_group(GROUP, lambda event: self.joined(event.member_id))
            coordinator.watch_leave_group(GROUP, lambda event: self.left(event.member_id))
            if GROUP in coordinator.get_groups():
                self.members = set(coordinator.get_members(GROUP))
            await coordinator.join_group(GROUP, create=True)
            task_status.started()
            await trio.sleep_forever()

    def joined(self, member: str) -> None:
        if member in self.members:
            self.violations.append(f"{member} joined twice")
        self.members.add(member)

    def left(self, member: str) -> None:
        if member not in self.members:
            self.violations.append(f"{member} left without a join")
        self.members.discard(member)


class Faults:
    """Injects random faults, one at a time."""

    def __init__(self, seed: int, network: SimulatedNetwork, start: Callable[[str], None]) -> None:
        self.random = random.Random(seed)
        self.network = network
        self.start = start
        self.moves = 0

    async def cut(self) -> None:
        for _ in range(20):
            one, other = self.random.sample(HOSTS, 2)
            self.network.cut(one, other, both=self.random.random() < 0.5)
        await trio.sleep(10)
        self.network.heal()

    async def partition(self) -> None:
        self.network.partition(self.random.sample(HOSTS, 10))
        await trio.sleep(10)
        self.network.heal()

    async def pause(self) -> None:
        paused = self.random.sample(HOSTS, 5)
        for host in paused:
            self.network.pause(host)
        await trio.sleep(self.random.choice((1, 5)))
        for host in paused:
            self.network.resume(host)

    async def crash(self) -> None:
        crashed = self.random.sample(HOSTS, 5)
        for host in crashed:
            self.network.crash(host, silent=self.random.random() < 0.5)
        await trio.sleep(self.random.choice((0.1, 5)))
        for host in crashed:
            self.start(host)

    async def move(self) -> None:
        for host in self.random.sample(HOSTS, 3):
            self.moves += 1
            self.network.move(host, f"10.1.0.{self.moves}")

    async def degrade_links(self) -> None:
        self.network.line = Line(loss=0.2, duplication=0.1, latency=Uniform(0.001, 0.1))
        await trio.sleep(10)
        self.network.line = Line()


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(1, 1 + int(os.environ.get("GOSSIPGROUPS_MIXED_FAULTS", "1"))))
async def test_thirty_hosts_converge_after_mixed_faults(seed: int, autojump_clock: MockClock) -> None:
    agents: dict[str, Agent] = {}
    with SimulatedNetwork(seed, hosts=HOSTS) as network:
        async with trio.open_nursery() as nursery:

            def start(host: str) -> None:
                agents[host] = Agent()
                nursery.start_soon(network.run, host, agents[host].run, host)

            for host in HOSTS:
                start(host)
            await trio.sleep(5)
            faults = Faults(seed, network, start)
            kinds = [
                faults.cut,
                faults.partition,
                faults.pause,
                faults.crash,
                faults.move,
                faults.degrade_links,
            ]
            for fault in faults.random.sample(kinds, len(kinds)):
                await fault()
                await trio.sleep(faults.random.choice((0.5, 3)))
            await trio.sleep(60)
            for host, agent in agents.items():
                assert agent.violations == [], host
                assert agent.members == set(HOSTS), host
                assert set(agent.coordinator.get_members(GROUP)) == set(HOSTS), host
                assert {node.name for node in agent.coordinator.nodes()} == set(HOSTS), host
            nursery.cancel_scope.cancel()
