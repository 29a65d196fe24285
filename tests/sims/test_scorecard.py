"""The scorecard: its calibration on the stored baselines, its reasons, and that its meter sees faults."""

from dataclasses import replace
from functools import partial

import pytest
import trio
from click.testing import CliRunner

from gossipgroups import Config
from gossipgroups.testing import Line, Uniform
from sims.scorecard import situations
from sims.scorecard.__main__ import main
from sims.scorecard.clusters import CLUSTERS, Cluster, belongs_in, rows_of
from sims.scorecard.commit import play_commit
from sims.scorecard.figures import TOLERANCES, significant_loss
from sims.scorecard.play import list_cases, play
from sims.scorecard.reasons import Reason, Subject, load_reasons
from sims.scorecard.rounds import ROUNDS_TO_FAIL, play_and_confirm
from sims.scorecard.scores import BASELINES, load_baselines, load_scores, save_scores
from sims.scorecard.verdicts import find_differences, find_missing_rows
from sims.scorecard.world import GROUP, TOPIC, Setup
from tests.support.releases import SINCE_0_4, Release

STORED = load_baselines()
ROUNDS = 6
REASON = (
    '[[reason]]\nrelease = "0.4.0"\nrow = "lan3 add_one"\nfigure = "bytes"\nceiling = 9\nwhy = "Pings."\n'
)


def select_rounds(scores, rounds):
    def select(values):
        return [value for index, value in enumerate(values) if index * ROUNDS // len(values) in rounds]

    return {row: {figure: select(values) for figure, values in scores[row].items()} for row in scores}


def failing_rows(scores, baseline, reasons=()):
    differences = find_differences(scores, {"old": baseline}, dict(reasons))
    return {difference.subject.row for difference in differences if difference.fails}


def clusters_in(baseline):
    return [name for name in CLUSTERS if belongs_in(name, baseline)]


def invoke(*arguments):
    return CliRunner().invoke(main, list(map(str, arguments)), catch_exceptions=False)


def test_every_release_has_six_rounds_of_every_row():
    assert len(STORED.keys() - CLUSTERS.keys()) == len(SINCE_0_4)
    assert STORED.keys() & CLUSTERS.keys() == {name for name in CLUSTERS if CLUSTERS[name].too_old}
    for release, baseline in STORED.items():
        expected = {
            row: {ROUNDS * CLUSTERS[name].seeds} for name in clusters_in(release) for row in rows_of(name)
        }
        assert {row: set(map(len, baseline[row].values())) for row in baseline} == expected


def replay(release, first_round, baseline):
    """Run one round as the command does, but with stored figures."""

    def play_stored(clusters, numbers):
        scores = select_rounds(STORED[release], {(first_round + number) % ROUNDS for number in numbers})
        return {row: scores[row] for name in clusters for row in rows_of(name)}

    return play_and_confirm(play_stored, clusters_in(release), 1, {"old": baseline}, {})


@pytest.mark.parametrize("release", STORED)
def test_each_round_passes_against_the_other_rounds(release):
    for number in range(ROUNDS):
        unused = {(number + offset) % ROUNDS for offset in range(ROUNDS_TO_FAIL, ROUNDS)}
        others = select_rounds(STORED[release], unused)
        # A few splits in a hundred raise a false alarm. In this one, the six slowest of twelve seeds meet.
        false_alarms = {"lan64 stop_together"} if (release, number) == ("0.6.0", 2) else set()
        assert failing_rows(replay(release, number, others), others) == false_alarms, number


def test_each_round_of_0_5_fails_against_0_4():
    for number in range(ROUNDS):
        rows = failing_rows(replay("0.5.0", number, STORED["0.4.0"]), STORED["0.4.0"])
        assert rows > {"job6 rolling_restart", "routed6 requests_during_restart"}, number


def test_only_failing_clusters_play_more_rounds():
    scores = replay("0.5.0", 0, STORED["0.4.0"])
    for name, rounds in (("lan3", 1), ("job6", ROUNDS_TO_FAIL)):
        assert len(scores[f"{name} add_one"]["bytes"]) == rounds * CLUSTERS[name].seeds


def test_erratic_fault_does_not_hide_in_its_variance():
    assert significant_loss("warnings", [0] * 18, [1, 2, 90]) > 0
    assert significant_loss("doubled", [0] * 18, [0, 0, 0.02]) > 0


@pytest.mark.parametrize(
    ("figure", "better", "ceiling", "beyond"), [("idle", 0.1, 2, 2.1), ("converged", 1, 0.5, 0.4)]
)
def test_reason_excuses_only_its_subject_up_to_its_ceiling(figure, better, ceiling, beyond):
    def scores(value):
        return {"row": {name: [value if name == figure else 0] * 3 for name in TOLERANCES}}

    def fails(value, subject):
        return failing_rows(scores(value), scores(0.8), {subject: Reason(ceiling, "why")})

    subject = Subject("old", "row", figure)
    assert not fails(ceiling, subject)
    assert fails(beyond, subject)
    for field in Subject._fields:
        assert fails(ceiling, subject._replace(**{field: "other"}))
        assert not fails(better, subject._replace(**{field: "other"}))


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("0.4.0", "0.3.0", "no baseline has"),
        ("add_one", "add_two", "no baseline has"),
        ("bytes", "bits", "no baseline has"),
        ("ceiling = 9", "", "incomplete"),
        ("9", "inf", "incomplete"),
        ("Pings.", " ", "incomplete"),
        ("reason", "reasons", "unknown key"),
        ("[[", f"{REASON}[[", "two reasons"),
    ],
)
def test_invalid_reason_is_rejected(old, new, message, tmp_path):
    path = tmp_path / "reasons.toml"
    path.write_text(REASON.replace(old, new), "utf-8")
    with pytest.raises(ValueError, match=message):
        load_reasons(STORED, path)


def test_command_compares_with_all_baselines_by_default():
    arguments = ("job6", "--load", BASELINES / "0.5.0.json")
    result = invoke(*arguments)
    assert result.exit_code == 1
    assert "WORSE than 0.4.0: job6 rolling_restart, idle" in result.output
    assert invoke(*arguments, "--against", "0.5.0").exit_code == 0


def test_row_missing_from_either_side_fails(tmp_path):
    whole, part = BASELINES / "0.5.0.json", tmp_path / "part.json"
    save_scores({row: STORED["0.5.0"][row] for row in rows_of("job6")[1:]}, part)
    for run, baseline, side in ((whole, part, "the baseline"), (part, whole, "this run")):
        result = invoke("job6", "--load", run, "--against", baseline)
        assert result.exit_code == 1
        assert f"'job6 start_together' with {baseline}: {side} lacks it" in result.output


def test_cluster_that_releases_cannot_play_is_compared_with_its_first_recording(tmp_path):
    assert not list(find_missing_rows(STORED["0.6.0"] | STORED["hosted5"], STORED))
    row, scores = "hosted5 kill_beside_flood", load_scores(BASELINES / "hosted5.json")
    scores[row]["idle"] = [seconds + 0.2 for seconds in scores[row]["idle"]]
    save_scores(scores, tmp_path / "run.json")
    assert f"WORSE than hosted5: {row}, idle" in invoke("--load", tmp_path / "run.json").output


def test_later_file_replaces_whole_clusters(tmp_path):
    figures, old, new = STORED["0.5.0"]["job6 add_one"], tmp_path / "old", tmp_path / "new"
    save_scores({"lan3 kept": figures, "job6 removed": figures}, old)
    save_scores({"job6 added": figures}, new)
    invoke("--load", old, "--load", new, "--save", old)
    assert load_scores(old) == {"lan3 kept": figures, "job6 added": figures}


@pytest.mark.parametrize(
    ("option", "value"),
    [("--load", __file__), ("--against", "0.0.1"), ("--commit", "absent"), ("--save", "absent/run.json")],
)
def test_unusable_argument_is_reported_before_playing(option, value):
    result = invoke(option, value)
    assert result.exit_code == 2
    assert "Error: cannot" in result.output


def measure(situation, size=2, **setup):
    """Return the figures of a situation that follows the start."""
    return play(Cluster(Setup(size, **setup), [situation], window=1), seed=1)[1].figures()


def test_meter_sees_a_slow_network():
    healthy = measure(situations.add_one)
    slow = measure(situations.add_one, line=Line(latency=Uniform(0.05, 0.06)))
    assert [healthy[figure] for figure in ("converged", "failed", "warnings", "errors")] == [1, 0, 0, 0]
    for figure in ("return", "callback"):
        assert 0 < healthy[figure] < 0.1 < slow[figure]


def test_meter_counts_the_traffic_of_a_node_that_has_stopped():
    sent = {}

    async def situation(world):
        await situations.stop_together(world)
        await world.start(world.seeds[0], start_alone=True, join_timeout=0.5)
        await world.start(world.seeds[1])
        for _ in range(10):
            await world.update(world.seeds[1])
        sent.update(world.nodes[world.seeds[1]].stats())
        await situations.stop_together(world)

    figures = measure(situation, padding=400)
    assert figures["datagrams"] > sent["sent"] > 10
    assert figures["bytes"] > sent["sent_bytes"] > 4000


def test_meter_sees_an_unexpected_partition():
    async def situation(world):
        world.network.partition({world.seeds[0]})
        await world.join(world.seeds[0], "spare")
        await trio.sleep(20)

    figures = measure(situation, config=replace(Config.lan(), convergence_deadline=0.1))
    assert figures["failed"] == 2
    assert figures["errors"] == 3  # each node lacks the other, and one lacks the new group
    assert figures["converged"] < 1
    assert figures["warnings"] > 0


def test_meter_sees_doubled_shards_and_those_that_stay_idle():
    async def situation(world):
        with trio.move_on_after(0.5):
            await world.run_shard(0)
        await world.together(partial(world.leave, group=GROUP), world.seeds)

    figures = measure(situation, has_job=True)
    assert figures["doubled"] == 0.5
    assert 0.25 < figures["idle"] <= 0.5


@pytest.mark.long
def test_meter_sees_failed_requests():
    async def situation(world):
        world.nodes[world.seeds[0]].answer_owner(GROUP, TOPIC, lambda *_: 1 / 0)
        await situations.requests_during_restart(world)

    assert measure(situation, has_job=True)["errors"] > 10


@pytest.mark.long
def test_oldest_release_reproduces_its_baseline(tmp_path):
    """Fails if the scorecard uses a newer API, or if its application has changed since the recording."""
    Release.from_git(SINCE_0_4[0], tmp_path)  # skips without git history
    scores = play_commit(SINCE_0_4[0], list_cases(["routed6"], 1, range(ROUNDS))[-1:])
    assert scores == {
        row: {figure: values[-1:] for figure, values in STORED["0.4.0"][row].items()}
        for row in rows_of("routed6")
    }
