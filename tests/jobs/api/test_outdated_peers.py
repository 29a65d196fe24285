"""Starts and jobs beside a node that advertises another version, in virtual time.

`tests/compat/test_outdated_releases.py` has the same guards beside real releases.
"""

import asyncio
import logging
import re

import pytest
import trio

import gossipgroups as gg
from gossipgroups.api.base import snapshot_of
from gossipgroups.jobs.rows import job_rows
from gossipgroups.protocol import node
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.versions import OLDEST_PROTOCOL, OLDEST_RELEASE
from sims.harness.coordinators import Process
from tests.jobs.api.simulated_cluster import HOSTS, warnings_in

PROBLEM = f"node(s) 'c' run a release before {OLDEST_RELEASE}"


class UnguardedRegister(NodeRegister):
    """A node's own copy of its register. An old release does not refuse to run beside itself."""

    is_outdated = False


@pytest.fixture(autouse=True)
def versions(monkeypatch):
    """The versions that new nodes advertise, by name. By default, "c" is just too old."""
    chosen = {"c": OLDEST_PROTOCOL - 1}

    def make_register(node_id, incarnation, status, address, name, protocols, key_ids):
        version = chosen.get(name, protocols)
        return UnguardedRegister(node_id, incarnation, status, address, name, version, key_ids)

    monkeypatch.setattr(node, "NodeRegister", make_register)
    return chosen


async def idle(coordinator):
    """Call no job. `Cluster.start` keeps the coordinator open."""


def errors_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]


async def test_start_is_refused_until_the_outdated_node_has_gone(cluster, autojump_clock, caplog):
    await cluster.start("c", idle)
    in_asyncio = cluster.backend == "asyncio"
    with pytest.raises(gg.IncompatibleRelease) as refusal:
        await cluster.processes.run(Process("a"), cluster.shards, in_asyncio=in_asyncio, seeds=HOSTS)
    assert (refusal.value.nodes, refusal.value.release) == (("c",), OLDEST_RELEASE)
    await trio.sleep(1)
    assert [peer.status for peer in cluster.coordinators["c"].nodes()] == [gg.Status.LEFT, gg.Status.ALIVE]
    assert not warnings_in(caplog)

    cluster.processes.stop("c")
    await cluster.start("a", cluster.shards, wait=20)
    assert cluster.shares() == {"a": 12}


async def test_start_alone_does_not_prevent_the_refusal(cluster, autojump_clock):
    await cluster.start("c", idle)
    with pytest.raises(gg.IncompatibleRelease):
        await cluster.processes.run(Process("a"), idle, seeds=HOSTS, start_alone=True)


async def test_start_in_the_background_waits_until_the_outdated_node_has_gone(
    cluster, autojump_clock, caplog
):
    async def program():
        async with gg.get_coordinator("gossip://c", "a", on_ready=opened.append):
            await asyncio.sleep(1e6)

    opened = []
    await cluster.start("c", idle)
    cluster.processes.nursery.start_soon(cluster.network.run_asyncio, "a", program)
    await trio.sleep(30)
    assert not opened
    assert [PROBLEM in line for line in errors_in(caplog)] == [True]
    cluster.processes.stop("c")
    await trio.sleep(2)
    assert [coordinator.phase for coordinator in opened] == ["running"]


async def test_departed_outdated_node_prevents_nothing(cluster, autojump_clock):
    await cluster.start("a", idle)
    await cluster.start("c", idle, wait=1)
    cluster.processes.kill("c")
    await trio.sleep(5)
    await cluster.start("b", cluster.shards)
    assert cluster.shares() == {"b": 12}


@pytest.mark.parametrize("version", [OLDEST_PROTOCOL, 0x20, 0xFF])
async def test_previous_and_later_releases_share_the_jobs(cluster, autojump_clock, caplog, versions, version):
    versions["c"] = version
    for host in "ca":
        await cluster.start(host, cluster.shards)
    assert cluster.shares() == {"a": 6, "c": 6}
    assert not warnings_in(caplog)


@pytest.mark.long
@pytest.mark.parametrize("majority", [None, gg.Majority(3)], ids=["claims", "majority"])
@pytest.mark.parametrize("end", ["stop", "kill"])
async def test_jobs_pause_while_an_outdated_node_is_live(cluster, autojump_clock, caplog, end, majority):
    for host in "ab":
        await cluster.start(host, lambda own: cluster.shards(own, majority=majority), wait=15)
    assert cluster.shares() == {"a": 6, "b": 6}
    caplog.clear()

    await cluster.start("c", idle, wait=20)
    assert not cluster.shares()
    assert [PROBLEM in line for line in errors_in(caplog)] == [True, True]
    reminders = [line for line in warnings_in(caplog) if "needs attention" in line]
    assert [PROBLEM in line for line in reminders] == [True, True]
    [row] = job_rows(snapshot_of(cluster.coordinators["a"]))[1]
    assert PROBLEM in row["problem"]

    getattr(cluster.processes, end)("c")
    await trio.sleep(15)
    assert (cluster.shares(), cluster.overlaps) == ({"a": 6, "b": 6}, 0)


async def test_call_that_begins_beside_an_outdated_node_waits(cluster, autojump_clock):
    async def call_later(coordinator):
        await cluster.sleep(15)
        await cluster.one(coordinator)

    await cluster.start("a", call_later)
    await cluster.start("c", idle, wait=20)
    assert not cluster.starts
    if cluster.backend == "trio":
        with pytest.raises(gg.AskFailed, match=re.escape(PROBLEM)):
            await cluster.coordinators["a"].ask_owner("g", "topic", timeout=1)
    cluster.processes.stop("c")
    await trio.sleep(3)
    assert cluster.starts == ["a"]
