"""The warning of a node that has lost all other hosts."""

from contextlib import asynccontextmanager

import pytest
import trio

import gossipgroups as gg
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.status import Status
from gossipgroups.runtime.logs.drop_log import REMINDER_INTERVAL
from gossipgroups.runtime.logs.isolation_log import IsolationLog
from gossipgroups.testing import SimulatedNetwork
from tests.support.waiting import eventually
from tests.tiers import defer

DETECTION = 40
"""Seconds that are ample to declare every peer dead."""


def isolated(caplog):
    return sorted(record.coordinator for record in caplog.records if "is isolated" in record.msg)


@asynccontextmanager
async def cluster(*names):
    """Run the nodes, each on the host of its first letter. Yield the network, and scopes that stop them."""
    scopes, running = {name: trio.CancelScope() for name in names}, []

    async def node(name, port):
        async with gg.open_coordinator(name, bind=f"0.0.0.0:{port}", seeds=["a:7946"]) as coordinator:
            running.append(coordinator)
            with scopes[name]:
                await trio.sleep_forever()

    with SimulatedNetwork(seed=1, hosts=["a", "b", "c"]) as network:
        async with trio.open_nursery() as nursery:
            for port, name in enumerate(names, 7946):
                nursery.start_soon(network.run, name[0], node, name, port)
            await eventually(lambda: [len(each.nodes()) for each in running] == [len(names)] * len(names))
            await trio.sleep(2)
            yield network, scopes
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("blocked", defer(["in", "out", "in out"], to="long", keep=["in"]))
async def test_each_worker_of_a_host_that_is_cut_off_warns_once(autojump_clock, caplog, blocked):
    async with cluster("a", "b", "c1", "c2") as (network, _):
        for other in "ab":
            if "in" in blocked:
                network.cut(other, "c", both=False)
            if "out" in blocked:
                network.cut("c", other, both=False)
        await trio.sleep(DETECTION)
        assert isolated(caplog) == ["c1", "c2"]


async def test_both_nodes_of_a_split_pair_warn_once_however_long_it_lasts(autojump_clock, caplog):
    async with cluster("a", "b") as (network, _):
        network.partition({"a"})
        await trio.sleep(5 * DETECTION)
        assert isolated(caplog) == ["a", "b"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("fates", "warns"),
    [("left left", False), ("killed killed", False), ("lost left", False), ("left lost", True)],
)
async def test_last_node_warns_only_if_its_last_peer_fell_silent(autojump_clock, caplog, fates, warns):
    async with cluster("a", "b", "c") as (network, scopes):
        for name, fate in zip("bc", fates.split(), strict=True):
            if fate == "left":
                scopes[name].cancel()
            else:
                network.crash(name, silent=fate == "lost")
            await trio.sleep(DETECTION)
        assert isolated(caplog) == (["a"] if warns else [])


def test_link_that_fails_every_ten_minutes_for_a_month_is_logged_about_daily(caplog):
    own = NodeRegister(NodeId(b"1" * 8), 0, Status.ALIVE, Address("192.0.2.1", 7946), "a")
    peer = NodeRegister(NodeId(b"2" * 8), 0, Status.DEAD, Address("192.0.2.2", 7946), "b")
    snapshot = Snapshot(registers={own.node_id: own, peer.node_id: peer}, lost=frozenset([peer.node_id]))
    log, events = IsolationLog("a"), [gg.NodeFailed(peer.node_id, peer.name, peer.address)]
    for now in range(0, int(30 * REMINDER_INTERVAL), 600):
        log.report(events, snapshot, own.node_id, now)
    assert 30 <= len(isolated(caplog)) <= 30 + len([10, 100, 1000])
