"""`stats` and `phase`, mostly on a simulated network."""

import asyncio
from typing import Any

import pytest
import trio
from trio.testing import MockClock

import gossipgroups as gg
from gossipgroups.protocol.stats import MAX_AWAITED, ConvergenceTimes
from gossipgroups.testing import Constant, Line
from sims.harness.coordinators import Coordinators, open_coordinators
from tests.support.waiting import eventually

HOSTS = ("alpha", "beta", "gamma")


async def join(cluster: Coordinators, host: str, **settings: Any) -> gg.Coordinator:
    process = cluster.launch(host, seeds=["alpha"], **settings)
    await eventually(process.opened.is_set, f"{host} has joined")
    return process.coordinator


async def test_crash_is_counted(autojump_clock: MockClock) -> None:
    async with open_coordinators(1, HOSTS) as cluster:
        alpha, *_ = [await join(cluster, host) for host in HOSTS]
        await alpha.join_group("workers", create=True)
        await eventually(lambda: alpha.stats()["nodes"]["alive"] == 3, "three live nodes")
        assert alpha.stats()["suspicions"] == 0
        cluster.network.crash("gamma", silent=True)
        await eventually(lambda: alpha.stats()["nodes"]["dead"], alpha.nodes)
        stats = alpha.stats()
        assert stats["nodes"] == {"alive": 2, "suspect": 0, "dead": 1, "left": 0}
        assert stats["members"] == {"workers": 1}
        assert stats["suspicions"] == 1
        assert stats["reachable"] is True


async def test_convergence_times_are_recorded(autojump_clock: MockClock) -> None:
    async with open_coordinators(1, HOSTS, Line(latency=Constant(0.06))) as cluster:
        config = gg.Config.lan().but(convergence_deadline=1.0)
        alpha = await join(cluster, "alpha", config=config)
        await join(cluster, "beta", config=config)
        assert await alpha.settle()
        before = alpha.stats()["convergence"]
        start = trio.current_time()
        assert await alpha.create_group("workers")
        elapsed = trio.current_time() - start
        after = alpha.stats()["convergence"]
        assert after["count"] == before["count"] + 1
        assert after["seconds"] - before["seconds"] == pytest.approx(elapsed, abs=0.01)
        assert 0.1 <= elapsed < 1.0, "convergence takes at least one round trip"
        for bound, count in after["within"].items():
            assert count - before["within"][bound] == (bound >= elapsed), bound
        assert after["late"] == before["late"]

        cluster.network.line = Line(latency=Constant(0.7))
        assert not await alpha.join_group("workers")
        late = alpha.stats()["convergence"]
        assert late["late"] == after["late"] + 1
        assert late["count"] == after["count"] + 1
        assert late["within"] == after["within"]


@pytest.mark.long
async def test_node_that_delays_convergence_is_named(autojump_clock: MockClock, caplog) -> None:
    async with open_coordinators(1, HOSTS) as cluster:
        # Several polls must precede the deadline, because only random ones bypass a slow root of the tree.
        config = gg.Config.lan().but(
            convergence_deadline=1, probe_period=6, probe_timeout=3, probe_timeout_min=3
        )
        alpha, *_ = [await join(cluster, host, config=config) for host in HOSTS]
        assert await alpha.join_group("workers", create=True)
        assert alpha.stats()["convergence"]["awaited"] == {}
        cluster.network.egress["gamma"] = Line(latency=Constant(1.2))
        for number in range(12):
            assert not await alpha.update_capabilities("workers", number)
            await trio.sleep(3)
        assert next(iter(alpha.stats()["convergence"]["awaited"])) == "gamma"
    warnings = [one for one in caplog.records if "converged" in one.message and one.coordinator == "alpha"]
    assert [(one.levelname, one.count, one.nodes) for one in warnings] == [
        ("WARNING", 1, "'gamma'"),
        ("WARNING", 10, "'gamma'"),
    ]


def test_awaited_nodes_of_the_past_are_neither_kept_nor_blamed() -> None:
    times = ConvergenceTimes()
    for second in range(100):
        times.note_awaited([f"pod-{second // 2}"], second)
    assert times.awaited == {f"pod-{number}": 2 for number in range(50 - MAX_AWAITED, 50)}
    times.add(10, converged=False, now=105)
    assert times.delayed_by == ("pod-49",)
    times.add(10, converged=False, now=115)
    assert times.delayed_by == ()


async def test_reachable_tracks_nat_port_publishing(autojump_clock: MockClock) -> None:
    async with open_coordinators(1, HOSTS) as cluster:
        await join(cluster, "alpha")
        cluster.network.translate("beta", "192.0.2.1")
        beta = await join(cluster, "beta", advertise="192.0.2.1:17946")
        await eventually(lambda: not beta.stats()["reachable"], "the port is not published")
        cluster.network.translate("beta", "192.0.2.1", {17946: 7946})
        await eventually(lambda: beta.stats()["reachable"], "the port is published")


async def test_trio_coordinator_phases() -> None:
    async with gg.open_coordinator("a", seeds=()) as coordinator:
        assert coordinator.phase == "running"
    assert coordinator.phase == "stopped"


def test_blocking_coordinator_phases() -> None:
    coordinator = gg.get_coordinator("gossip:///phases", "a")
    assert coordinator.phase == "stopped", "an unstarted coordinator counts as stopped"
    for _ in range(2):
        with coordinator:
            assert coordinator.phase == "running"
        assert coordinator.phase == "stopped"


async def test_phase_passes_through_starting_and_stopping(autojump_clock: MockClock) -> None:
    async def program() -> None:
        coordinator = gg.get_coordinator("gossip://alpha:7946?bind=beta:7946", "beta")
        phases = [coordinator.phase]

        async def record() -> None:
            while phases[-1] != "stopped" or len(phases) == 1:
                if coordinator.phase != phases[-1]:
                    phases.append(coordinator.phase)
                await asyncio.sleep(0.01)

        recorder = asyncio.create_task(record())
        async with coordinator:
            await asyncio.sleep(0.1)
        await recorder
        assert phases == ["stopped", "starting", "running", "stopping", "stopped"]

    async with open_coordinators(1, HOSTS, Line(latency=Constant(0.06))) as cluster:
        await join(cluster, "alpha")
        await cluster.network.run_asyncio("beta", program)


async def test_call_during_a_stop_is_not_told_to_start(autojump_clock: MockClock) -> None:
    async def program() -> None:
        coordinator = gg.get_coordinator("gossip://alpha:7946?bind=beta:7946", "beta")

        async def call_during_the_stop() -> None:
            while True:
                await asyncio.sleep(0.01)
                await coordinator.get_groups()

        async with coordinator:
            caller = asyncio.create_task(call_during_the_stop())
        with pytest.raises(gg.CoordinatorClosed, match="because it is stopping"):
            await caller

    async with open_coordinators(1, HOSTS, Line(latency=Constant(0.06))) as cluster:
        await join(cluster, "alpha")
        await cluster.network.run_asyncio("beta", program)
