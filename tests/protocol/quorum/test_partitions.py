"""With default settings, a network fault runs no job twice, and the larger side goes on."""

import logging
from math import inf

import pytest
import trio

from gossipgroups import Config, run_in_one
from gossipgroups.protocol.quorum.hold_time import hold_time_of
from gossipgroups.protocol.quorum.lease import LEASE_PERIODS
from sims.overlaps.fleet import GROUP, SINGLE, UNITS, named, play

CONFIG = Config()
HOLD = LEASE_PERIODS * CONFIG.probe_period + CONFIG.drain_timeout
DETECTION = 5
long = pytest.mark.long


def shortest_gap(fleet):
    """Return the least time between the end of a run and the start of its successor on another host."""
    runs = [run for run in fleet.runs if run.ended > 10]  # the shards settle before that
    pairs = (
        (a, b) for a in runs for b in runs if a.unit == b.unit and a.host != b.host and a.began < b.began
    )
    return min((b.began - a.ended for a, b in pairs), default=inf)


@pytest.mark.parametrize("seconds", [3, 6])
def test_short_outage_restarts_nothing(seconds):
    async def scene(fleet):
        await fleet.cut_off(fleet.workers()[:1], seconds)
        await trio.sleep(15)
        return fleet.figures()

    assert play(scene, named("w", 3)) == (0, 0, 0, False)


@pytest.mark.parametrize(
    ("workers", "cut"), [(3, 1), pytest.param(5, 2, marks=long), pytest.param(12, 1, marks=long)]
)
def test_small_side_has_the_time_for_its_cleanup_before_the_others_take_over(workers, cut):
    async def scene(fleet):
        small = fleet.workers()[:cut]
        fleet.network.partition(small)
        await trio.sleep(HOLD + DETECTION)
        assert len(fleet.running()) == len(UNITS)
        assert set(fleet.running().values()).isdisjoint(small)
        return shortest_gap(fleet)

    assert CONFIG.drain_timeout <= play(scene, named("w", workers)) < HOLD


@long
@pytest.mark.parametrize("workers", [3, pytest.param(20, marks=pytest.mark.extended)])
def test_host_that_is_cut_off_never_outvotes_its_peers_one_by_one(workers):
    async def scene(fleet):
        await fleet.cut_off(fleet.workers()[:1], 400)
        return fleet.figures()

    figures = play(scene, named("w", workers), config=CONFIG.but(forget_after=100))
    assert (figures.twice, figures.is_stuck) == (0, False)


@pytest.mark.parametrize("workers", [2, pytest.param(4, marks=long)])
def test_both_sides_of_a_tie_keep_their_runs_and_start_nothing(workers):
    async def scene(fleet):
        await fleet.cut_off(fleet.workers()[: workers // 2], 70)
        return fleet.figures()

    assert play(scene, named("w", workers)) == (0, 0, 0, False)


@long
@pytest.mark.parametrize("config", [CONFIG, CONFIG.but(silent_timeout=30)], ids=["default", "patient"])
def test_side_of_a_tie_hands_over_its_own_shards_in_a_rollout(config):
    async def scene(fleet):
        fleet.start("w0-second", "w0")
        await trio.sleep(5)
        fleet.network.partition(["w1"])
        await trio.sleep(10)
        fleet.begin()
        for name in ("w0-second", "w0"):
            await fleet.stop(name)
            fleet.start(name, "w0")
            await trio.sleep(15)
        return fleet.figures()

    figures = play(scene, named("w", 2), config=config)
    assert figures.starts
    assert (figures.twice, figures.is_stuck) == (0, False)
    assert figures.idle < 1


@long
@pytest.mark.parametrize("seed", range(3))
def test_partition_that_regroups_within_a_minute_runs_nothing_twice(seed):
    async def scene(fleet):
        await fleet.cut_off(["w0", "w1"], 32)
        await fleet.cut_off(["w1", "w2"], 35)
        return fleet.figures()

    figures = play(scene, named("w", 5), seed=seed)
    assert (figures.twice, figures.is_stuck) == (0, False)


@long
@pytest.mark.parametrize("seconds_alone", [4, 9])
def test_patient_suspect_that_joins_an_absent_worker_runs_nothing_twice(seconds_alone):
    """The tie renews the worker's lease, while the other side still counts the suspect as live."""

    async def scene(fleet):
        fleet.config = CONFIG.but(silent_timeout=60)
        fleet.start("patient", "new0")
        await trio.sleep(8)
        await fleet.cut_off(["w2"], seconds_alone)
        await fleet.cut_off(["w2", "new0"], HOLD + DETECTION)
        await trio.sleep(DETECTION)
        return fleet.figures()

    figures = play(scene, named("w", 3))
    assert (figures.twice, figures.is_stuck) == (0, False)


@long
@pytest.mark.parametrize("seconds", [20, 60], ids=["as a suspect", "after its death"])
def test_patient_worker_that_returns_leaves_no_job_idle(seconds):
    async def scene(fleet):
        fleet.config = CONFIG.but(silent_timeout=30)
        fleet.start("new0")
        await trio.sleep(8)
        assert "new0" in fleet.running().values()
        await fleet.cut_off(["new0"], seconds)
        await trio.sleep(DETECTION)
        return fleet.figures()

    figures = play(scene, named("w", 2))
    assert (figures.twice, figures.is_stuck) == (0, False)
    assert figures.idle < 30 + HOLD


def test_busy_peers_still_vote():
    async def scene(fleet):
        before = fleet.running()
        async with trio.open_nursery() as nursery:
            for host in ("w1", "w2"):
                nursery.start_soon(lambda host=host: fleet.pause(host, 25, is_busy=True))
        await trio.sleep(5)
        assert fleet.running() == before
        return fleet.figures().starts

    assert play(scene, named("w", 3)) == 0


def test_paused_machine_that_wakes_cut_off_cancels_its_runs_within_two_periods():
    async def scene(fleet):
        fleet.network.partition(["w0"])
        await fleet.pause("w0", 15)
        await trio.sleep(2.2)
        return [run for run in fleet.runs if run.host == "w0" and run.ended == inf]

    assert play(scene, named("w", 3)) == []


@pytest.mark.parametrize("timeout", [0, 5, 40])
def test_doubt_timeout_ends_the_wait_of_a_pair(timeout):
    async def scene(fleet):
        fleet.power_off(fleet.workers()[0])
        await trio.sleep(timeout + 10)
        return fleet.figures()

    figures = play(scene, named("w", 2), config=CONFIG.but(doubt_timeout=timeout))
    assert not figures.is_stuck
    assert timeout < figures.idle < timeout + 7


@long
def test_doubt_timeout_does_not_apply_to_a_host_that_is_alone_among_three():
    async def scene(fleet):
        await fleet.cut_off(fleet.workers()[:1], 90)
        return fleet.figures().twice

    assert play(scene, named("w", 3), config=CONFIG.but(doubt_timeout=30)) == 0


@long
@pytest.mark.parametrize("seed", range(4))
def test_reunion_reports_no_overlap_that_never_was(caplog, seed):
    caplog.set_level(logging.WARNING, "gossipgroups")

    async def scene(fleet):
        await fleet.cut_off(fleet.workers()[:1], 30)
        await trio.sleep(10)
        return [coordinator.stats()["job_overlaps"] for coordinator in fleet.coordinators.values()]

    assert play(scene, named("w", 3), seed=seed) == [0, 0, 0]
    assert "may have run twice" not in caplog.text


@long
@pytest.mark.parametrize("config", [CONFIG.but(drain_timeout=90), Config.wan()], ids=["cleanup", "wan"])
@pytest.mark.parametrize("has_tie", [False, True], ids=["known claims", "inherited after a tie"])
def test_successors_wait_for_the_owners_own_hold_time(config, has_tie):
    """Both hold times outlast the minute after which the owner would lose its vote."""

    async def scene(fleet):
        fleet.config = config
        fleet.start("new0")
        await trio.sleep(10)
        fleet.config = CONFIG
        held = {unit for unit, host in fleet.running().items() if host == "new0"}
        assert held
        fleet.power_off("new0")
        if has_tie:
            await trio.sleep(30)
            fleet.start("new1"), fleet.start("new2")
        outvoted_at = trio.current_time()
        await trio.sleep(3)
        if has_tie:
            await fleet.stop("w0")
        await trio.sleep_until(outvoted_at + hold_time_of(config))
        assert held.isdisjoint(fleet.running())
        await trio.sleep(3 * DETECTION)
        assert len(fleet.running()) == len(UNITS)

    play(scene, named("w", 1 if has_tie else 2))


@long
@pytest.mark.parametrize("has_other_job", [False, True], ids=["between calls", "beside a local job"])
def test_late_call_on_the_small_side_waits(has_other_job):
    async def call(fleet, host):
        await run_in_one(fleet.coordinators[host], GROUP, lambda: fleet.work(host, SINGLE), key="one")

    async def scene(fleet):
        for coordinator in fleet.coordinators.values():
            await coordinator.join_group(GROUP, create=True)
            await run_in_one(coordinator, GROUP, trio.lowlevel.checkpoint, key="migration")
        async with trio.open_nursery() as calls:
            if has_other_job:
                await fleet.coordinators["h0"].join_group("local", create=True)
                calls.start_soon(run_in_one, fleet.coordinators["h0"], "local", trio.sleep_forever)
            await trio.sleep(5)
            fleet.network.partition(["h0"])
            await trio.sleep(10)
            calls.start_soon(call, fleet, "h2")
            await trio.sleep(100)
            calls.start_soon(call, fleet, "h0")
            await trio.sleep(10)
            calls.cancel_scope.cancel()
        return [run.host for run in fleet.runs]

    assert play(scene, named("h", 3)) == ["h2"]


@long
@pytest.mark.parametrize(("host", "waits"), [("new0", True), ("w0", False)], ids=["remote", "local"])
def test_closed_port_alone_releases_only_the_claims_of_a_local_process(host, waits):
    async def scene(fleet):
        fleet.network._udp.tcp.refusing.add(fleet.network.address(host))
        fleet.start("w-second", host)
        await trio.sleep(8)
        fleet.begin()
        [node] = [node for node in fleet.coordinators["w0"].nodes() if node.name == "w-second"]
        fleet.network.crash(node.address)
        await trio.sleep(HOLD + DETECTION)
        return fleet.figures()

    figures = play(scene, named("w", 2) if waits else ["w0"])
    assert not figures.is_stuck
    assert figures.idle >= HOLD if waits else figures.idle < DETECTION


@long
def test_hosts_that_are_cut_off_with_a_patient_worker_keep_their_votes():
    async def scene(fleet):
        fleet.config = CONFIG.but(silent_timeout=90)
        fleet.start("new0")
        await trio.sleep(8)
        await fleet.cut_off(["w0", "w1"], 90 + 2 * HOLD)
        return fleet.figures().twice

    assert play(scene, [*named("w", 2), *named("other", 3)]) == 0


@long
def test_side_of_a_tie_takes_over_from_a_process_that_exits_until_its_lease_ends():
    """A replacement could not start shards that it finds idle, because they might be the other side's."""

    async def scene(fleet):
        fleet.network.partition(["w0", "w1"])
        await trio.sleep(30)
        assert "w1" in fleet.running().values()
        fleet.kill("w1")
        await trio.sleep(3)
        assert len(fleet.running()) == len(UNITS)
        await trio.sleep(LEASE_PERIODS)
        return fleet.figures().twice, set(fleet.running().values())

    assert play(scene, named("w", 4)) == (0, {"w2", "w3"})
