"""Everyday events neither stop jobs nor delay them."""

import pytest
import trio

from gossipgroups import Config, run_in_one
from gossipgroups.protocol.quorum import exits
from gossipgroups.protocol.quorum.lease import Lease
from gossipgroups.testing import Line
from sims.overlaps.fleet import GROUP, SINGLE, named, play
from tests.support.ordinary_work import record_calls

long = pytest.mark.long
DETECTION = 8
"""Seconds until a sole survivor has declared silent peers dead."""


def delete_pods(fleet, hosts):
    """Their connections close, and then their addresses vanish, so that no port is reported closed."""
    fleet.kill(*hosts)
    fleet.network.partition(hosts)


@pytest.mark.parametrize(("pods", "deleted"), [(2, 1), pytest.param(10, 8, marks=long)])
def test_deleted_pods_hand_over_without_a_majority(pods, deleted):
    async def scene(fleet):
        delete_pods(fleet, fleet.workers()[:deleted])
        await trio.sleep(20)
        return fleet.figures()

    figures = play(scene, named("w", pods))
    assert figures.idle < DETECTION
    assert not figures.is_stuck


@long
def test_fleet_that_was_deleted_beside_its_seed_does_not_delay_the_next():
    async def scene(fleet):
        delete_pods(fleet, named("w", 8))
        await trio.sleep(30)
        fleet.begin()
        fleet.start("new0")
        await trio.sleep(10)
        return fleet.figures().idle

    assert play(scene, ["s0", *named("w", 8)], ["s0"]) < 4, "a lone seed delays any start by 3 s"


@long
@pytest.mark.parametrize("delay", [0.0, 0.3, 0.8])
def test_pod_that_joins_just_after_a_deletion_learns_of_the_exit(delay):
    async def scene(fleet):
        delete_pods(fleet, ["w1", "w2"])
        await trio.sleep(delay)
        fleet.start("new0")
        await trio.sleep(25)
        return fleet.figures().idle

    assert play(scene, named("w", 3), ["w0"]) < DETECTION


def test_kill_hands_over_at_once_if_tcp_is_disabled():
    async def scene(fleet):
        fleet.kill(fleet.workers()[0])
        await trio.sleep(10)
        return fleet.figures().idle

    assert play(scene, named("w", 2), config=Config().but(connections=0)) < 2


def test_restart_at_the_same_address_ends_the_wait():
    async def scene(fleet):
        fleet.power_off("w1")
        await trio.sleep(10)
        fleet.start("w1")
        await trio.sleep(10)
        return fleet.figures()

    figures = play(scene, named("w", 2))
    assert figures.idle < 15
    assert not figures.is_stuck


@pytest.mark.parametrize("workers", [1, pytest.param(3, marks=long)])
def test_hosts_without_jobs_do_not_matter_while_all_workers_answer(workers):
    async def scene(fleet):
        fleet.power_off(*named("laptop", 4))
        await trio.sleep(30)
        return fleet.figures()

    assert play(scene, [*named("w", workers), *named("laptop", 4)], ["w0"]) == (0, 0, 0, False)


@long
def test_machines_that_are_lost_minutes_apart_are_no_majority():
    async def scene(fleet):
        for host in ("w4", "w3", "w2"):
            fleet.power_off(host)
            await trio.sleep(70)
        return fleet.figures().is_stuck

    assert not play(scene, named("w", 5))


@long
@pytest.mark.parametrize("loss", [0.05, 0.2])
def test_packet_loss_does_not_end_a_lease(monkeypatch, loss):
    lapses = record_calls(monkeypatch, Lease, "is_due", when=lambda lease, now: not lease.is_valid(now))

    async def scene(fleet):
        fleet.network.line = Line(loss=loss)
        await trio.sleep(120)
        return fleet.figures().twice

    assert play(scene, named("w", 5)) == 0
    assert not lapses


@pytest.mark.parametrize("workers", [3, *(pytest.param(count, marks=long) for count in (8, 20))])
def test_idle_cluster_sends_no_pings_for_its_leases(monkeypatch, workers):
    pings = record_calls(monkeypatch, Lease, "_ping_voters", when=lambda *arguments: True)

    async def scene(fleet):
        assert pings, "for the first lease"
        pings.clear()
        await trio.sleep(30)

    play(scene, named("w", workers))
    assert not pings


@long
def test_workers_are_watched_before_callers_and_old_exits_are_dropped(monkeypatch):
    monkeypatch.setattr(exits, "MAX_WATCHES", 2)
    monkeypatch.setattr(exits, "MAX_REMEMBERED", 2)

    async def scene(fleet):
        for caller in named("caller", 3):
            fleet.kill(caller)
            await trio.sleep(2)
        delete_pods(fleet, ["w1", "w2"])
        await trio.sleep(25)
        return fleet.figures().idle

    assert play(scene, [*named("w", 3), *named("caller", 6)]) < DETECTION


@long
@pytest.mark.parametrize("delay", [10, 35, 70])
def test_restart_after_the_loss_of_a_third_machine_idles_no_further_shard(delay):
    async def scene(fleet):
        fleet.power_off("w2")
        await trio.sleep(delay)
        before = fleet.running().keys()
        await fleet.stop("w1")
        await trio.sleep(1)
        assert fleet.running().keys() == before
        fleet.start("w1")
        await trio.sleep(6)
        assert fleet.running().keys() == before

    play(scene, named("w", 3), ["w0"])


@long
def test_former_members_do_not_matter():
    async def scene(fleet):
        laptops = named("laptop", 2)
        for laptop in laptops:
            await fleet.coordinators[laptop].join_group(GROUP)
            await fleet.coordinators[laptop].leave_group(GROUP)
        fleet.power_off(*laptops)
        await trio.sleep(30)
        return fleet.figures()

    assert play(scene, ["w0", *named("laptop", 2)], ["w0"]) == (0, 0, 0, False)


@long
def test_owner_that_keeps_holding_the_gil_keeps_its_lease():
    async def scene(fleet):
        owner = fleet.workers()[0]
        for _ in range(30):
            await fleet.pause(owner, 1.5, is_busy=True)
            await trio.sleep(0.0002)  # time for a ping, but not for its ack
        await trio.sleep(5)
        return fleet.figures().starts

    assert play(scene, named("w", 3)) == 0


@long
@pytest.mark.parametrize("pods", [2, 3])
def test_first_call_is_not_delayed_by_pods_that_were_deleted_before(pods):
    async def scene(fleet):
        for coordinator in fleet.coordinators.values():
            await coordinator.join_group(GROUP, create=True)
        delete_pods(fleet, named("pod", pods)[1:])
        await trio.sleep(DETECTION + 2)
        with trio.move_on_after(3):
            await run_in_one(fleet.coordinators["pod0"], GROUP, lambda: fleet.work("pod0", SINGLE))
        return len(fleet.runs)

    assert play(scene, named("pod", pods), ["pod0"]) == 1


@long
@pytest.mark.parametrize(("every", "boot"), [(60, 5), (55, 20), (40, 5)])
def test_machines_that_are_replaced_in_turn_leave_no_job_waiting(every, boot):
    async def scene(fleet):
        for old, new in zip([*named("w", 2), *named("new", 2)], named("new", 4), strict=True):
            fleet.power_off(old)
            await trio.sleep(boot)
            fleet.start(new)
            await trio.sleep(every - boot)
        return fleet.figures()

    figures = play(scene, ["s0", *named("w", 2)], ["s0"])
    assert (figures.twice, figures.is_stuck) == (0, False)


@long
def test_lost_hosts_without_jobs_lose_their_votes_although_they_were_most():
    async def scene(fleet):
        fleet.power_off(*named("laptop", 4))
        await trio.sleep(80)
        fleet.power_off("w2")
        await trio.sleep(30)
        return fleet.figures().is_stuck

    assert not play(scene, [*named("w", 3), *named("laptop", 4)], ["w0"])


@long
@pytest.mark.parametrize("port_is_closed_after", [0.3, 1.0])
def test_worker_that_joins_between_a_crash_and_its_detection_learns_of_the_exit(port_is_closed_after):
    """Its own watch never opens, and its first questions come before anybody has seen the closure."""

    async def scene(fleet):
        fleet.network.partition(["w2"])
        fleet.kill("w2")
        fleet.start("new0")
        await trio.sleep(port_is_closed_after)
        fleet.network.heal()
        await trio.sleep(25)
        return fleet.figures().idle

    assert play(scene, named("w", 3), ["w0"]) < DETECTION


@long
def test_lost_members_of_a_group_that_was_called_once_do_not_delay_a_later_failover():
    async def scene(fleet):
        for name, coordinator in fleet.coordinators.items():
            await coordinator.join_group("all", create=True)
            if name.startswith("w"):
                await run_in_one(coordinator, "all", trio.lowlevel.checkpoint)
        fleet.power_off(*named("laptop", 4))
        await trio.sleep(80)
        fleet.power_off("w2")
        await trio.sleep(30)
        return fleet.figures().is_stuck

    assert not play(scene, [*named("w", 3), *named("laptop", 4)], ["w0"])


@long
def test_hosts_that_a_seed_lost_long_ago_do_not_delay_the_replacement_of_a_worker():
    async def scene(fleet):
        fleet.power_off(*named("laptop", 3))
        await trio.sleep(90)
        fleet.power_off("w0")
        await trio.sleep(10)
        fleet.start("new0")
        await trio.sleep(30)
        return fleet.figures().is_stuck

    assert not play(scene, ["s0", "w0", *named("laptop", 3)], ["s0"])


@long
def test_kill_of_more_processes_than_are_watched_hands_over_at_once(monkeypatch):
    monkeypatch.setattr(exits, "MAX_WATCHES", 2)

    async def scene(fleet):
        fleet.kill(*named("w", 7)[1:])
        await trio.sleep(20)
        return fleet.figures().idle

    assert play(scene, named("w", 7), ["w0"]) < DETECTION
