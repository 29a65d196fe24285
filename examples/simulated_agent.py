"""Agents that own shards, and a simulation in which one of them crashes.

Rendezvous hashing assigns the shards, so agents with the same membership view agree without communicating.
The agent has no simulation-specific code; `tests/integration/test_example_agent.py` shows how to test it.

    python examples/simulated_agent.py

This runs a few agents on a simulated network in virtual time, crashes one, and prints the assignments before
and after, with the failover time. The output is deterministic for a given seed.
"""

import argparse
import sys
from collections.abc import Iterable, Sequence
from hashlib import blake2b

import trio
from trio.testing import MockClock

from gossipgroups import open_coordinator
from gossipgroups.testing import SimulatedNetwork

GROUP = "shards"


def owner(shard: int, members: Iterable[str]) -> str:
    """Return a shard's owner. When a member leaves, only its own shards move."""
    return max(members, key=lambda member: blake2b(f"{shard} {member}".encode()).digest())


class Agent:
    """Tracks the shards assigned to one member."""

    def __init__(self, name: str, shards: int) -> None:
        self.name = name
        self.shards = shards
        self.owned: set[int] = set()

    async def run(self, seeds: Sequence[str]) -> None:
        async with (
            open_coordinator(self.name, bind="0.0.0.0:7946", seeds=seeds) as coordinator,
            coordinator.events(GROUP) as events,
        ):
            await coordinator.join_group(GROUP, create=True)
            while True:
                members = coordinator.get_members(GROUP)
                # A real agent would start and stop work here.
                self.owned = {shard for shard in range(self.shards) if owner(shard, members) == self.name}
                await anext(events)


def complete(agents: Iterable[Agent]) -> bool:
    """Return whether each shard has exactly one owner."""
    agents = list(agents)
    return sorted(shard for agent in agents for shard in agent.owned) == list(range(agents[0].shards))


async def until_complete(agents: Iterable[Agent]) -> None:
    with trio.fail_after(60):
        while not complete(agents):
            await trio.sleep(0.1)


def show(agents: Iterable[Agent]) -> None:
    for agent in agents:
        print(f"  {agent.name}: {' '.join(map(str, sorted(agent.owned)))}")


async def simulate(seed: int, count: int, shards: int) -> None:
    agents = [Agent(f"agent-{number}", shards) for number in range(1, count + 1)]
    hosts = [agent.name for agent in agents]
    with SimulatedNetwork(seed, hosts=hosts) as network:
        async with trio.open_nursery() as nursery:
            for agent in agents:
                nursery.start_soon(network.run, agent.name, agent.run, hosts[:2])
            await until_complete(agents)
            print(f"{count} agents own {shards} shards:")
            show(agents)
            crashed_at = trio.current_time()
            network.crash(agents[-1].name, silent=True)
            await until_complete(agents[:-1])
            print(f"{agents[-1].name} is gone, {trio.current_time() - crashed_at:.1f} virtual seconds later:")
            show(agents[:-1])
            nursery.cancel_scope.cancel()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Agents that own shards, on a simulated network.")
    parser.add_argument("--seed", type=int, default=1, help="random seed (default: %(default)s)")
    parser.add_argument("--agents", type=int, default=4, help="number of agents (default: %(default)s)")
    parser.add_argument("--shards", type=int, default=24, help="number of shards (default: %(default)s)")
    options = parser.parse_args()
    if options.agents < 2:
        sys.exit("--agents must be at least 2: one crashes, and another takes over")
    trio.run(
        simulate,
        options.seed,
        options.agents,
        options.shards,
        clock=MockClock(autojump_threshold=0),
    )
