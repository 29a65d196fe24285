"""The order of tasks in simulated programs."""

import asyncio
import threading

import pytest
import trio
from trio.testing import MockClock

from gossipgroups import open_coordinator, run_shards
from gossipgroups.testing import Constant, Line, Schedule, SimulatedNetwork


@pytest.mark.long
def test_task_group_cancels_its_tasks_in_the_same_order_in_every_run():
    tasks = []  # kept alive, so that the second run gets other memory addresses

    def play():
        cancelled = []

        async def wait(number):
            try:
                await asyncio.Event().wait()
            finally:
                cancelled.append(number)

        async def program(host):
            async with asyncio.TaskGroup() as group:
                tasks.extend(group.create_task(wait(number)) for number in range(50))

        Schedule(("alpha",)).play(program, backend="asyncio", within=1)
        assert len(cancelled) == 50
        return cancelled

    assert play() == play()


@pytest.mark.long
def test_bare_network_with_constant_latency_repeats_its_placement():
    hosts = ["a", "b", "c", "d"]

    async def scenario():
        starts = []

        async def agent(host):
            async def work(shard):
                starts.append((trio.current_time(), host, shard))
                await trio.sleep_forever()

            async with open_coordinator(host, bind="0.0.0.0:7946", seeds=hosts) as coordinator:
                await coordinator.join_group("workers", create=True)
                await run_shards(coordinator, "workers", 16, work)

        with SimulatedNetwork(1, hosts=hosts, line=Line(latency=Constant(0.001))) as network:
            async with trio.open_nursery() as nursery:
                for host in hosts:
                    nursery.start_soon(network.run, host, agent, host)
                await trio.sleep(10)
                network.crash("a")
                await trio.sleep(10)
                nursery.cancel_scope.cancel()
        assert len(starts) > 16
        return tuple(starts)

    assert len({trio.run(scenario, clock=MockClock(autojump_threshold=0)) for _ in range(3)}) == 1


def test_order_depends_on_the_seed_but_not_on_other_trio_runs():
    async def order(seed, is_disturbed=False):
        numbers = []

        async def note(number):
            numbers.append(number)

        with SimulatedNetwork(seed):
            if is_disturbed:
                other = threading.Thread(target=trio.run, args=[order, 5])
                other.start()
                other.join()
            async with trio.open_nursery() as nursery:
                for number in range(20):
                    nursery.start_soon(note, number)
        return numbers

    assert trio.run(order, 1) == trio.run(order, 1, True) != trio.run(order, 2)
