"""A process that starts during a fault knows what its peers know."""

import logging
from math import inf

import pytest
import trio

from gossipgroups import run_in_one
from gossipgroups.protocol.quorum import witness
from sims.overlaps.fleet import SINGLE, UNITS, named, play

pytestmark = pytest.mark.long


@pytest.mark.parametrize("seed", range(3))
def test_workers_that_restart_in_turn_on_the_small_side_start_nothing(seed):
    async def scene(fleet):
        fleet.network.partition(["w0", "w4"])
        await trio.sleep(25)
        for name in ("w4", "w0"):  # the second is a seed, and is alone at first
            await fleet.stop(name)
            fleet.start(name)
            await trio.sleep(15)
        await trio.sleep(70)
        return fleet.figures()

    figures = play(scene, named("w", 5), seed=seed)
    assert (figures.twice, figures.is_stuck) == (0, False)


@pytest.mark.parametrize("restarts", [["w0"], ["s0", "w0"]])
def test_local_seed_informs_the_only_worker_of_a_host_that_is_cut_off(restarts):
    async def scene(fleet):
        for seed in fleet.seeds:
            fleet.start(seed)
            fleet.start(seed.replace("s", "w"), seed)
        await trio.sleep(10)
        fleet.network.partition(["s0"])
        await trio.sleep(30)
        for name in restarts:
            await fleet.stop(name)
            fleet.start(name, "s0")
            await trio.sleep(15)
        await trio.sleep(70)
        assert "w0" in fleet.coordinators["w0"].get_members("workers"), "it has started"
        return fleet.figures().twice, set(fleet.running().values())

    assert play(scene, [], named("s", 3)) == (0, {"s1", "s2"})


def test_new_worker_on_the_large_side_waits_only_for_the_shards_of_the_absent_one():
    async def scene(fleet):
        fleet.network.partition(["w2"])
        held = {unit for unit, host in fleet.running().items() if host == "w2"}
        await trio.sleep(5)
        await fleet.stop("w1")
        fleet.start("new0"), fleet.start("new1")
        await trio.sleep(4)
        await fleet.stop("w0")
        await trio.sleep(7)
        assert fleet.running().keys() == set(UNITS) - held
        await trio.sleep(20)
        return fleet.figures()

    figures = play(scene, ["s0", *named("w", 3)], ["s0"])
    assert (figures.twice, figures.is_stuck) == (0, False)


def test_long_list_of_absent_nodes_arrives_in_pages():
    async def scene(fleet):
        for number in range(8):
            fleet.start(f"w-{'x' * 240}-{number}", f"new{number}")
        await trio.sleep(5)
        fleet.power_off(*named("new", 8))
        await trio.sleep(30)
        fleet.start("w-late", "new9")
        await trio.sleep(40)
        return fleet.running()

    assert play(scene, named("w", 4)) == {}, (
        "five hosts of thirteen are no majority, but five of nine would be"
    )


@pytest.mark.parametrize("silent", [["s1"], ["s1", "s2"]], ids=["two seeds", "three seeds"])
def test_new_worker_waits_if_it_meets_only_a_seed_that_has_moved(silent):
    async def scene(fleet):
        fleet.seeds = ["s0", *silent]
        for name in (*fleet.seeds, *named("new", 3)):
            fleet.start(name)
        await trio.sleep(10)
        fleet.power_off(*silent)
        await trio.sleep(10)
        await fleet.stop("s0")
        fleet.seeds = ["moved", *silent]  # the running workers keep the old address, as from a DNS cache
        fleet.start("moved")
        await trio.sleep(12)
        fleet.start("new3")
        await trio.sleep(10)
        return fleet.figures().twice

    assert play(scene, [], ["s0", "moved", *silent]) == 0


def test_seed_forgets_a_fleet_that_was_switched_off(monkeypatch):
    monkeypatch.setattr(witness, "SEED_MEMORY", 60)

    async def scene(fleet):
        fleet.power_off(*named("w", 4))
        while fleet.coordinators["s0"].get_members("workers"):
            await trio.sleep(1)
        fleet.start("new0")
        await trio.sleep(40)
        assert not fleet.running(), "they may be on the other side of a partition"
        await trio.sleep(25)
        return len(fleet.running())

    assert play(scene, ["s0", *named("w", 4)], ["s0"]) == len(UNITS)


def test_first_call_during_a_fault_waits_for_the_absent_owner():
    async def scene(fleet):
        fleet.network.partition(["w0"])
        await trio.sleep(6)
        late = fleet.coordinators["other"]
        await late.join_group("workers")
        with trio.move_on_after(10):
            await run_in_one(late, "workers", lambda: fleet.work("other", SINGLE), key="one")
        return fleet.figures().twice

    assert play(scene, ["w0", "other", "caller"], ["w0"]) == 0


def test_returning_worker_stops_missing_peers_that_were_replaced_meanwhile():
    async def scene(fleet):
        fleet.network.partition(["w0"])
        await trio.sleep(30)
        fleet.start("new0")
        await trio.sleep(5)
        fleet.kill(*named("w", 5)[1:])
        await trio.sleep(20)
        fleet.network.heal()
        await trio.sleep(40)
        return fleet.figures(), set(fleet.running().values())

    figures, hosts = play(scene, ["s0", *named("w", 5)], ["s0"])
    assert (figures.twice, figures.is_stuck, hosts) == (0, False, {"w0", "new0"})


def test_seed_that_stops_doubting_while_cut_off_warns_and_loses_the_conflict(caplog):
    caplog.set_level(logging.WARNING, "gossipgroups")

    async def scene(fleet):
        fleet.network.partition(["w0"])
        await trio.sleep(30)
        kept = [run for run in fleet.runs if run.ended == inf]
        await fleet.stop("w0")
        fleet.config = fleet.config.but(doubt_timeout=10)
        fleet.start("w0")
        await trio.sleep(25)
        assert caplog.text.count("'w0' runs its jobs although it has met no other host") == 1
        fleet.network.heal()
        while len([run for run in fleet.runs if run.ended == inf]) > len(UNITS):
            await trio.sleep(0.05)
        assert [run.ended for run in kept] == [inf] * len(UNITS)

    play(scene, named("w", 3), named("w", 2))
    assert {record.coordinator for record in caplog.records if "may have run twice" in record.msg} == {"w0"}


def test_answers_that_disagree_about_live_nodes_change_nothing():
    """One peer lists every node as a suspect, and another vouches in the same turn that none is absent."""

    async def scene(fleet):
        await trio.sleep(5)  # until the peers vouch
        await fleet.stop("w2")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(witness.Witness, "on_answer", disagree)
            fleet.start("w2")
            await trio.sleep(8)
        assert answers
        return set(fleet.running().values())

    def disagree(self, peer, answer, now, *, is_founded):
        answers.append(answer)
        for node_id in self._state.live.ids:
            self._electorate.adopt(self._electorate.describe(node_id, now, inf), now)
        on_answer(self, peer, answer._replace(live=self._state.live.digest), now, is_founded=is_founded)

    answers, on_answer = [], witness.Witness.on_answer
    assert play(scene, named("w", 3), ["w0"]) == set(named("w", 3))


def test_first_call_on_the_small_side_waits():
    async def scene(fleet):
        late = fleet.coordinators["other0"]
        await late.join_group("workers")
        fleet.network.partition(["other0", "other1"])
        await trio.sleep(40)
        with trio.move_on_after(30):
            await run_in_one(late, "workers", lambda: fleet.work("other0", SINGLE), key="one")
        return fleet.figures().twice

    assert play(scene, [*named("w", 3), *named("other", 2)]) == 0
