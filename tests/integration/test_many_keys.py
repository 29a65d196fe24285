"""Named keys at scale, and under random faults and replacements.

`python -m tests.integration.test_many_keys` prints the CPU time of ten simulated members, and how unevenly
they share small sets.
"""

import logging
import time
from collections import Counter
from contextlib import asynccontextmanager
from functools import partial
from itertools import count, cycle
from statistics import median_low, quantiles
from timeit import timeit

import pytest
import trio
import trio.testing
from hypothesis import example, given, settings
from hypothesis import strategies as st

import gossipgroups as gg
from gossipgroups.api.base import snapshot_of
from gossipgroups.jobs.rules.listing import list_jobs
from gossipgroups.testing import Crash, Schedule, Start, Stop, Wait
from gossipgroups.testing.strategies import PATIENT, schedules
from sims.harness.coordinators import open_coordinators

HOSTS = [f"host-{number}" for number in range(10)]
FEW = ("a", "b")


class Members:
    """Ten members, which all run `call(coordinator, job)`."""

    def __init__(self):
        self.coordinators, self.starts, self.running = [], [], set()

    async def job(self, key):
        self.starts.append(key)
        self.running.add(key)
        try:
            await trio.sleep_forever()
        finally:
            self.running.discard(key)

    @asynccontextmanager
    async def run(self, call):
        """Form the cluster, and enter the block just before the calls."""

        async def work(coordinator):
            self.coordinators.append(coordinator)
            await coordinator.join_group("g", create=True)
            await formed.wait()
            await call(coordinator, job=self.job)

        formed = trio.Event()
        async with open_coordinators(1, HOSTS) as cluster:
            for host in HOSTS:
                cluster.launch(host, work, seeds=HOSTS[:1])
            await trio.sleep(5)
            formed.set()
            yield cluster.network

    def sent(self):
        return sum(coordinator.stats()["sent"] for coordinator in self.coordinators)


@pytest.mark.long
async def test_ten_thousand_keys_start_and_a_replacement_changes_no_claim(autojump_clock):
    members, keys = Members(), gg.KeySet(range(10_000))
    async with members.run(partial(gg.run_keys, group_id="g", keys=keys)):
        await trio.sleep(6)
        first = members.coordinators[0]
        assert (members.running, set(gg.runners(first, "g", keys.count).values())) == (set(keys), set(HOSTS))
        sent, (before,) = members.sent(), list_jobs(snapshot_of(first).claims, {})
        members.starts.clear()
        keys.replace(range(10, 10_010))
        await trio.testing.wait_all_tasks_blocked()
        assert (members.running, len(members.starts), members.sent()) == (set(keys), 10, sent)
        await trio.sleep(3)
        (after,) = list_jobs(snapshot_of(first).claims, {})
        assert (after.claims, after.keys_by_state(())["running"]) == (before.claims, 10_000)


@pytest.mark.long
@settings(PATIENT, max_examples=3)
@given(schedules(FEW, faults=[Crash, Stop], most=3), st.lists(st.sets(st.integers(0, 5)), min_size=1))
@example(
    Schedule(FEW, (Wait(4.0), Stop("a"), Wait(1.0), Start("a"), Wait(3.0), Crash("b"))),
    [{0, 1, 2}, {2, 3}, set()],
)
def test_threads_never_run_a_key_twice_while_their_lists_change(schedule, lists):
    def job(key, stop):
        overlaps.extend({key}.intersection(running))
        running.append(key)
        try:
            fails = next(attempts) in (2, 3, 7)
            stop.wait(0.3 if fails else None)
            time.sleep(0.4)
        finally:
            running.remove(key)
        if fails and not stop.is_set():
            raise OSError

    def program(host):
        keys = gg.KeySet(count=2)
        with gg.get_coordinator("gossip://a,b?bind=0.0.0.0:7946", host) as coordinator:
            coordinator.join_group("g", create=True).get()
            gg.start_keys(coordinator, "g", keys, job)
            for new, _ in zip(cycle(lists), range(20)):
                keys.replace(new)
                time.sleep(0.3 + 0.1 * FEW.index(host))
            keys.replace(range(6))
            time.sleep(1e6)

    def every_key_runs(up):
        return not up or sorted(running) == list(range(6))

    running, overlaps, attempts = [], [], count()
    schedule.play(program, backend="threads", after_calm=every_key_runs, within=25)
    assert not overlaps


async def measure(name, call, shards):
    members = Members()
    async with members.run(call) as network:
        began = time.process_time()
        await trio.sleep(6)
        started, size = time.process_time(), len(members.running)
        network.crash(HOSTS[5])
        await trio.sleep(10)
        recovered = time.process_time()
        lookup = cpu_time(partial(gg.runners, members.coordinators[0], "g", shards), 1000)
    print(f"{name}: {size} run; start {started - began:.1f} s, crash {recovered - started:.1f} s")
    print(f"  runners: {lookup * 1e6:.0f} µs")


def cpu_time(function, number):
    return timeit(function, timer=time.process_time, number=number) / number


def print_shares(size, draws=2000):
    """Print the smallest and largest share of random key sets, with 256 shards divided evenly."""
    fewest, most = [], []
    for draw in range(draws):
        shares = Counter(gg.shard_of(f"{draw}/{key}", 256) % len(HOSTS) for key in range(size))
        fewest.append(min(shares[member] for member in range(len(HOSTS))))
        most.append(max(shares.values()))
    tail = quantiles(most, n=100)[-1]
    print(f"{size} keys: fewest {median_low(fewest)}, most {median_low(most)}, 99th percentile {tail:.0f}")


def main():
    def run(*arguments):
        trio.run(measure, *arguments, clock=trio.testing.MockClock(autojump_threshold=0))

    logging.disable(logging.WARNING)
    for size in (1000, 10_000):
        keys = gg.KeySet(range(size))
        run(f"{size} keys", partial(gg.run_keys, group_id="g", keys=keys), keys.count)
        print(f"  replace: {cpu_time(partial(keys.replace, range(size)), 5) / size * 1e6:.1f} µs per key")
    for shards in (102, 1024):
        run(f"{shards} shards", partial(gg.run_shards, group_id="g", count=shards), shards)
    for size in (10, 100, 1000):
        print_shares(size)


if __name__ == "__main__":
    main()
