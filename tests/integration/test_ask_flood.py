"""Real processes with the default settings ask each other as fast as they can.

`python -m tests.integration.test_ask_flood [SECONDS [PROCESSES]]` runs 16 of them for a minute after a
warm-up. It fails on a false leave, a wrong reply or memory growth.
"""

import sys
from collections import Counter

import pytest
import trio

from sims.peers import usage
from sims.peers.cluster import open_cluster
from sims.peers.hosts import Links
from sims.peers.systems import SUBJECT, System
from sims.peers.worker import BATCHING
from sims.processes.cluster import WORKER_TIMEOUT

CONCURRENCY, VALUE_SIZE = 4, 1000
MAX_GROWTH_MIB = 1.0
"""Allows for the allocator, and for the bounded pool of handler threads, which grows on demand."""


async def flood(cluster, seconds):
    """Return the number of calls and of each outcome, summed over all members."""
    counts = Counter()

    async def run(member):
        arguments = {"seconds": seconds, "concurrency": CONCURRENCY, "size": VALUE_SIZE}
        counts.update(await member.call("flood", within=seconds + WORKER_TIMEOUT, **arguments))

    async with trio.open_nursery() as nursery:
        for member in cluster.members:
            nursery.start_soon(run, member)
    return counts


def footprints(cluster):
    """Return each member's RSS in MiB and its thread count."""
    return {
        member.name: (usage.memory_mib(member.pid, "Rss"), usage.thread_count(member.pid))
        for member in cluster.members
    }


async def exercise(processes, warm_up, seconds):
    """Flood a cluster, print a report, and assert that the cluster was unharmed."""
    async with open_cluster(System(SUBJECT, ""), processes, WORKER_TIMEOUT, Links(isolated=False)) as cluster:
        await flood(cluster, warm_up)
        before, started_at = footprints(cluster), trio.current_time()
        outcomes = await flood(cluster, seconds)
        after, elapsed = footprints(cluster), trio.current_time() - started_at
        await trio.sleep(1 + BATCHING)  # a verdict from the end of the flood may still be spreading
        stats = [await member.call("stats") for member in cluster.members]
        false_leaves = cluster.false_leaves

    calls = outcomes.pop("calls", 0)
    print(f"{processes} processes, each with {CONCURRENCY} open calls of {VALUE_SIZE:,} bytes")
    print(f"{calls:,} calls in {elapsed:.1f} s: {calls / elapsed:,.0f} calls/s in total")
    print("outcomes:", ", ".join(f"{count:,} {outcome}" for outcome, count in outcomes.most_common()))
    totals = (f"{sum(node[key] for node in stats):,} {key}" for key in ("ask_retries", "suspicions"))
    print(f"since startup: {', '.join(totals)}, {false_leaves} false leaves")
    for name, (rss, threads) in before.items():
        print(f"{name}: RSS {rss:.2f} -> {after[name][0]:.2f} MiB, threads {threads} -> {after[name][1]}")

    assert not false_leaves, "a running member was reported as gone"
    assert outcomes.total() == calls * processes, "a call did not have one outcome for each member"
    assert outcomes["answered"], "no request was answered"
    assert outcomes.keys() <= {"answered", "busy", "timeout"}, "overload does not explain every failure"
    grown = [name for name, (rss, _) in before.items() if after[name][0] > rss + MAX_GROWTH_MIB]
    assert not grown, f"the RSS of {grown} grew by more than {MAX_GROWTH_MIB:g} MiB"


@pytest.mark.skipif(sys.platform != "linux", reason="memory is read from /proc")
async def test_flood_causes_no_false_leave_or_memory_growth():
    await exercise(4, warm_up=1.0, seconds=1.0)


def main(seconds=60, processes=16):
    trio.run(exercise, int(processes), 10.0, float(seconds))


if __name__ == "__main__":
    main(*sys.argv[1:])
