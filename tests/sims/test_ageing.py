"""A past really ages a cluster, is saved and shrunk, and shows the bugs that only old clusters have."""

from dataclasses import replace
from itertools import islice

import pytest

from gossipgroups import Config
from gossipgroups.api.base import handle_of, snapshot_of
from gossipgroups.protocol.groups.tombstones import Tombstones
from gossipgroups.protocol.joining.dead_nodes import DeadNodes
from gossipgroups.protocol.receiving.filter import MAX_UNKNOWN_SENDERS
from gossipgroups.protocol.receiving.receiver import MAX_JOIN_TOMBSTONES
from gossipgroups.protocol.remote_reader import Observer
from gossipgroups.protocol.status import Status
from sims import jobs
from sims.ageing.past import LOST_COUNTS, NO_PAST, QUERY_COUNT, Past, draw_past
from sims.jobs.fleet import cases as fleet
from sims.jobs.plain import cases as plain
from sims.jobs.requests import schedules as requests
from sims.jobs.requests.ledger import Ledger
from sims.jobs.share import cases as share
from sims.schedules import BadDocument, Schedule, draw, draw_fleet, dump, failure, load, shrink
from sims.schedules.schedule import begin
from sims.schedules.shrinking import kind_of
from sims.schedules.steps import Operate, Wait
from sims.scorecard.aged import heal_halves, retire_seeds
from sims.scorecard.clusters import CLUSTERS, Cluster
from sims.scorecard.play import play
from sims.scorecard.world import Setup
from tests.jobs.rules.mutation import mutate

pytestmark = pytest.mark.usefixtures("untraced")
PAST = Past(departed=1, lost=4, forgetful=(0,), retuned=(1,))
LOST = {f"visitor-{number}" for number in range(1, 5)}
CAUGHT_WITHIN = 30
"""The number of aged schedules within which a reverted fix must be caught."""


def test_nodes_have_forgotten_and_lost_visitors_and_differ_in_their_settings():
    world = begin(Schedule(1, 3, up=3, past=PAST))
    forgetful, retuned, ordinary = (world.at(slot).node for slot in range(3))
    for node in (retuned, ordinary):
        assert node.state.replica.groups["red"].epoch == 2
        assert "visitor-0" in {register.name for register in node.state.replica.nodes.values()}
    assert "red" not in forgetful.state.replica.groups
    assert {peer.name for peer in forgetful.state.replica.nodes.values() if not peer.status.live} == LOST
    assert forgetful._filter._has_dropped
    for node in (forgetful, retuned, ordinary):
        dead_nodes = node._contacts.dead_nodes
        assert len(dead_nodes._silent) + len(dead_nodes._closed) == len(LOST)
    assert len({forgetful.config, retuned.config, ordinary.config}) == 3

    world.simulation.crash(world.at(0))
    world.start(0)
    assert world.at(0).node.config == forgetful.config


def test_coordinators_have_forgotten_and_lost_visitors():
    statuses = {}

    async def look(world):
        for name, node in world.nodes.items():
            statuses[name] = {peer.name: peer.status for peer in snapshot_of(node).nodes()}
        assert len({handle_of(node).settings.config for node in world.nodes.values()}) == 3

    play(Cluster(Setup(3, past=replace(PAST, forget_after=20)), [look], window=1, scores_ends=False), seed=1)
    assert "visitor-0" not in statuses["node-000"]
    assert statuses["node-002"]["visitor-0"] is Status.LEFT
    for known in statuses.values():
        assert {name for name, status in known.items() if status is Status.DEAD} == LOST


@pytest.mark.harness
def test_largest_past_fills_the_tables():
    world = begin(Schedule(1, 2, up=2, sealed=True, past=Past(lost=max(LOST_COUNTS), queries=QUERY_COUNT)))
    node = world.at(0).node
    assert len(node._filter._unknown) == MAX_UNKNOWN_SENDERS
    assert node.state.tombstones.node_count > MAX_JOIN_TOMBSTONES


def past_of_requests(seed):
    requests.draw(ledger := Ledger(seed))
    return ledger


@pytest.mark.parametrize(
    "draw_run",
    [draw, draw_fleet, plain.draw, share.draw, fleet.draw, past_of_requests],
    ids=["explorer", "explorer-fleet", "plain", "share", "fleet", "requests"],
)
def test_each_search_ages_the_same_seeds(draw_run):
    aged = [seed for seed in range(40) if draw_past(seed, 3, Config.lan())]
    assert 0 < len(aged) < 20
    assert [seed for seed in range(40) if draw_run(seed).past] == aged


def test_past_is_saved_only_if_there_is_one():
    aged = Schedule(1, 3, up=3, past=PAST)
    assert load(dump(aged)) == aged
    assert "past" not in dump(replace(aged, past=NO_PAST))
    case = jobs.FleetCase(past=PAST)
    assert eval(repr(case), {name: getattr(jobs, name) for name in jobs.__all__}) == case  # noqa: S307
    assert "past" not in repr(jobs.FleetCase())


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ('"up": 1, "past": {"lost": -1}', "'lost' of a past must be between"),
        ('"up": 1, "past": {"forget_after": 1}', "'forget_after' of a past must be between"),
        ('"up": 0, "past": {"lost": 1}', "needs a running process"),
    ],
)
def test_invalid_past_is_rejected(fields, message):
    with pytest.raises(BadDocument, match=message):
        load(f'{{"seed": 1, "nodes": 1, {fields}}}')


# The fixes for old clusters, reverted.


def drop_expired_corrections(patch):
    mutate(patch, Tombstones.changed, "if age >= self._forget_after:", "if False:")


def aged_schedules():
    return (schedule for seed in range(10_000) if (schedule := draw(seed, large_share=0.0)).past)


@pytest.mark.harness
def test_search_catches_the_loop_of_a_lower_forget_after(monkeypatch):
    drop_expired_corrections(monkeypatch)
    caught = next(filter(failure, islice(aged_schedules(), CAUGHT_WITHIN)), None)
    assert caught is not None
    monkeypatch.undo()
    assert failure(caught) is None


@pytest.mark.harness
def test_shrinking_keeps_only_the_parts_of_a_past_that_matter(monkeypatch):
    drop_expired_corrections(monkeypatch)
    schedule = Schedule(1, 2, up=2, past=PAST, steps=(Operate("join or create", 0, "red"), Wait(1)))
    assert shrink(schedule).past == Past(departed=1, forgetful=(0,))


@pytest.mark.harness
def test_search_catches_queries_that_ignore_a_renewed_cookie(monkeypatch):
    mutate(monkeypatch, Observer._handle, "section.number in self._requests", "False")
    schedule = next(schedule for schedule in aged_schedules() if schedule.sealed and schedule.past.queries)
    assert kind_of(failure(schedule)) == "query"


@pytest.mark.harness
def test_scorecard_sees_lost_addresses_slow_a_merge(monkeypatch):
    def seconds_to_merge():
        cluster = replace(CLUSTERS["aged6"], changes=[retire_seeds, *[heal_halves] * 4])
        return sum(meter.figures()["callback"] for meter in play(cluster, seed=1)[1:])

    fixed = seconds_to_merge()
    monkeypatch.setattr(DeadNodes, "_draw_recent", lambda self: [])
    assert seconds_to_merge() > 2 * fixed
