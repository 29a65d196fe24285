"""The scorecard: its calibration on the stored baselines, its reasons, and that its meter sees faults."""

from dataclasses import replace
from functools import partial
from itertools import combinations
from statistics import fmean, pstdev

import pytest
import trio
from click.testing import CliRunner

from gossipgroups import Config
from gossipgroups.protocol.swim import prober
from gossipgroups.protocol.swim.round_trips import RoundTrips
from gossipgroups.testing import Line, Uniform
from sims.scorecard import sequences, situations
from sims.scorecard.__main__ import main
from sims.scorecard.calibration import ROUNDS, count_false_alarms, find_misses, select_rounds
from sims.scorecard.clusters import CLUSTERS, SEQUENCES, Cluster, rows_of
from sims.scorecard.commit import play_commit
from sims.scorecard.figures import FIGURES, TOLERANCES, is_small_step, significant_loss
from sims.scorecard.meter import Meter
from sims.scorecard.play import list_cases, play
from sims.scorecard.reasons import Reason, Subject, load_reasons
from sims.scorecard.rounds import ROUNDS_TO_FAIL, play_and_confirm
from sims.scorecard.scores import (
    BASELINES,
    cluster_of,
    load_baselines,
    load_scores,
    newest_release,
    save_scores,
)
from sims.scorecard.shift import deviations, standard_score
from sims.scorecard.verdicts import find_differences
from sims.scorecard.world import GROUP, TOPIC, Setup
from tests.compat.stored import RELEASES
from tests.sims.retired_baselines import retired
from tests.support.releases import Release

STORED = load_baselines()
NEWEST = newest_release(STORED)
ANCHOR = "0.7.0"
REASON = (
    '[[reason]]\nrelease = "0.7.0"\nrow = "lan3 add_one"\nfigure = "bytes"\nceiling = 9\nwhy = "Pings."\n'
)


@pytest.fixture
def run_of_0_5(tmp_path):
    save_scores(retired("0.5.0"), tmp_path / "0.5.0.json")
    return tmp_path / "0.5.0.json"


def failing_rows(scores, baseline, reasons=()):
    differences = find_differences(scores, {"old": baseline}, dict(reasons))
    return {difference.subject.row for difference in differences if difference.fails}


def invoke(*arguments):
    return CliRunner().invoke(main, list(map(str, arguments)), catch_exceptions=False)


def count_plays(name, row):
    """Return how often a seed plays a row, in its first simulation and in the reruns."""
    reruns = [each for rerun in CLUSTERS[name].reruns for each in (situations.start_together, *rerun)]
    return 1 + sum(row == f"{name} {situation.__name__}" for situation in reruns)


def test_anchor_and_last_release_have_every_row():
    assert list(STORED) == [ANCHOR, "0.12.0"]
    for baseline in STORED.values():
        assert baseline.keys() == {row for name in CLUSTERS for row in rows_of(name)}


def test_newest_release_has_six_rounds_of_every_figure():
    for row, figures in STORED[NEWEST].items():
        seeds = ROUNDS * CLUSTERS[cluster_of(row)].seeds
        expected = dict.fromkeys(FIGURES, seeds * count_plays(cluster_of(row), row))
        expected |= {"datagrams": seeds, "bytes": seeds}
        assert {figure: len(values) for figure, values in figures.items()} == expected, row


def test_baselines_are_in_the_order_of_their_releases(tmp_path, monkeypatch):
    names = ["0.9.0", "0.10.0"]
    for name in names:
        (tmp_path / f"{name}.json").symlink_to(BASELINES / f"{ANCHOR}.json")
    monkeypatch.setattr("sims.scorecard.scores.BASELINES", tmp_path)
    assert list(load_baselines()) == names


def test_newest_release_is_found_by_number():
    assert newest_release(["0.9.0", "0.10.0"]) == "0.10.0"


@pytest.mark.long
@pytest.mark.harness
def test_loss_of_half_passes_in_at_most_a_tenth_of_the_latencies():
    misses = list(find_misses(STORED[NEWEST], trials=101))
    assert sum(miss.is_usual for miss in misses) <= len(misses) / 10


@pytest.mark.long
def test_unchanged_code_rarely_fails():
    alarms = count_false_alarms(STORED[NEWEST], splits=40)
    assert alarms.after_playing_on <= 0.1


def test_calibration_tells_noisy_latencies_from_steady_ones():
    steady, noisy = [1 + index / 100 for index in range(12)], [2.0**index for index in range(12)]
    baseline = {"row": {"return": steady, "callback": noisy, "idle": [0] * 12}}
    assert {miss.latency: miss.is_usual for miss in find_misses(baseline, 20)} == {
        "return": False,
        "callback": True,
    }
    assert all(miss.is_usual for miss in find_misses(baseline, 20, loss=0.1))


def test_calibration_counts_unlucky_rounds_but_not_wrong_results():
    assert count_false_alarms({"lan3 row": {"errors": [1, 0, 0, 0, 0, 0]}}, 30) == (0, 0, 0)
    alarms = count_false_alarms({"lan3 row": {"return": [9, 9, 1, 1, 1, 1]}}, 120)
    assert alarms.after_one_round > alarms.after_playing_on == alarms.with_three_rounds == 0


def test_command_calibrates_named_clusters():
    result = invoke("--calibrate", "faults3")
    assert result.exit_code == 0
    assert f"{NEWEST}: a loss of 50% usually passes in 0 of 2 latencies" in result.output


def test_calibration_refuses_a_cluster_that_the_baseline_lacks(run_of_0_5):
    result = invoke("--calibrate", "hosted5", "--against", run_of_0_5)
    assert "cannot calibrate cluster hosted5" in result.output


def replay(release, first_round, baseline):
    """Run one round as the command does, but with stored figures."""

    def play_stored(clusters, numbers):
        rounds = [(first_round + number) % ROUNDS for number in numbers]
        return {
            row: select_rounds(retired(release)[row], rounds) for name in clusters for row in rows_of(name)
        }

    recorded = set(map(cluster_of, retired(release)))
    clusters = [name for name in CLUSTERS if name in recorded]
    return play_and_confirm(play_stored, clusters, 1, {"old": baseline}, {})


def test_each_round_of_0_8_fails_against_0_7_after_a_blip():
    for number in range(ROUNDS):
        rows = failing_rows(replay("0.8.0", number, STORED["0.7.0"]), STORED["0.7.0"])
        assert rows >= {"faults3 lose_after_blip", "faults-wan6 lose_after_blip"}, number


def test_0_8_fails_against_0_7_only_where_it_learns_from_an_earlier_fault():
    rows = {row: retired("0.8.0")[row] for name in SEQUENCES for row in rows_of(name)}
    passing = rows.keys() - failing_rows(rows, STORED["0.7.0"])
    assert passing == {"faults8 lose_one", "uploads6 delay_grows"}


def test_each_round_of_0_5_fails_against_0_4():
    for number in range(ROUNDS):
        rows = failing_rows(replay("0.5.0", number, retired("0.4.0")), retired("0.4.0"))
        assert rows > {"job6 rolling_restart", "routed6 requests_during_restart"}, number


def test_only_failing_clusters_play_more_rounds():
    scores = replay("0.5.0", 0, retired("0.4.0"))
    for name, rounds in (("lan3", 1), ("job6", ROUNDS_TO_FAIL)):
        row = f"{name} add_one"
        assert len(scores[row]["bytes"]) * ROUNDS == len(retired("0.5.0")[row]["bytes"]) * rounds


def test_erratic_fault_does_not_hide_in_its_variance():
    assert significant_loss("warnings", [0] * 18, [1, 2, 90]) > 0
    assert significant_loss("doubled", [0] * 18, [0, 0, 0.02]) > 0


def test_score_is_standard_over_all_ways_to_divide_the_times():
    times = [0, 0.010, 0.010, 0.012, 0.015, 0.019, 0.024, 0.05, 0.07, 0.07, 0.3, 2.5]
    scores = [
        standard_score([times[at] for at in range(12) if at not in new], [times[at] for at in new], 0.1)
        for new in combinations(range(12), 5)
    ]
    assert fmean(scores) == pytest.approx(0)
    assert pstdev(scores) == pytest.approx(1)


def test_equal_times_and_too_few_times_show_no_shift():
    assert deviations([0.5] * 12, [0.5] * 12) == deviations([1] * 12, [1.5] * 2) == 0


def test_second_mode_hides_a_slowdown_from_the_mean_but_not_from_the_quantiles():
    old = [mode * (1 + index / 100) for mode in (0.02, 0.02, 0.3) for index in range(4)]
    new = [seconds * 1.5 for seconds in old]
    assert not significant_loss("return", old, new)
    assert significant_loss("return_median", old, new) > 0 > significant_loss("return_median", new, old)


def test_loss_that_leaves_no_similar_times_is_significant():
    old = [0.02 + index / 1000 for index in range(12)]
    assert significant_loss("return_median", old, [seconds * 100 for seconds in old]) > 0


def test_share_of_a_mode_may_vary_by_chance():
    assert not significant_loss("return_median", [0.02] * 8 + [0.3] * 4, [0.02] * 4 + [0.3] * 8)


def test_meter_gives_the_median_and_p90_of_a_play():
    figures = Meter(returns=list(range(20, 0, -1))).figures()
    assert [figures[name] for name in ("return_median", "return_p90", "return")] == [10.5, 18, 20]


def test_small_step_is_significant_and_within_the_tolerance():
    steady, noisy = [58_000, 58_100, 57_900] * 4, [40_000, 58_000, 76_000] * 4
    for old, step, expected in ((steady, 3000, True), (noisy, 3000, False), (steady, 30_000, False)):
        assert is_small_step("bytes", old, [value + step for value in old]) == expected
    assert not is_small_step("bytes", steady, [value - 3000 for value in steady])


def test_command_prints_small_steps_without_failing(tmp_path):
    row, old, new = "job6 add_one", tmp_path / "old", tmp_path / "new"
    for path, size in ((old, 58_000), (new, 61_000)):
        save_scores({row: STORED[NEWEST][row] | {"bytes": [size] * 6}}, path)
    result = invoke("--load", new, "--against", old)
    assert result.exit_code == 0
    assert f"slightly worse: {row}, bytes 58,000 in {old} -> 61,000" in result.output


@pytest.mark.parametrize(("median", "fails"), [(0.19, False), (0.21, True)])
def test_reason_lets_the_quantiles_of_its_latency_grow_by_the_same_factor(median, fails):
    old = {"row": {"return": [1] * 12, "return_median": [0.1] * 12}}
    new = {"row": {"return": [1] * 12, "return_median": [median] * 12}}
    assert bool(failing_rows(new, old, {Subject("old", "row", "return"): Reason(2, "why")})) == fails
    assert not failing_rows(new, old, {Subject("old", "row", "return_median"): Reason(0.3, "why")})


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
        ("0.7.0", "0.3.0", "no baseline has"),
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


def test_command_compares_with_all_baselines_by_default(run_of_0_5):
    result = invoke("job6", "--load", run_of_0_5)
    assert result.exit_code == 1
    for release in (ANCHOR, NEWEST):
        assert f"WORSE than {release}: job6 rolling_restart, idle" in result.output
    assert invoke("job6", "--load", run_of_0_5, "--against", run_of_0_5).exit_code == 0


def test_last_release_passes_against_the_anchor():
    assert invoke("--load", BASELINES / f"{NEWEST}.json").exit_code == 0


def test_row_missing_from_either_side_fails(run_of_0_5, tmp_path):
    whole, part = run_of_0_5, tmp_path / "part.json"
    save_scores({row: retired("0.5.0")[row] for row in rows_of("job6")[1:]}, part)
    for run, baseline, side in ((whole, part, "the baseline"), (part, whole, "this run")):
        result = invoke("job6", "--load", run, "--against", baseline)
        assert result.exit_code == 1
        assert f"'job6 start_together' with {baseline}: {side} lacks it" in result.output


def test_run_from_before_the_quantiles_and_sequences_compares_both_ways(tmp_path):
    earlier, present = tmp_path / "earlier.json", BASELINES / f"{NEWEST}.json"
    rows = rows_of("job6")
    save_scores(
        {row: {figure: STORED[NEWEST][row][figure] for figure in TOLERANCES} for row in rows}, earlier
    )
    assert invoke("--load", earlier, "--against", NEWEST).exit_code == 0
    result = invoke("job6", "faults3", "--load", present, "--against", earlier)
    assert result.exit_code == 0
    assert f"skipping faults3 against {earlier}" in result.output
    assert invoke("faults3", "--load", present, "--against", earlier).exit_code == 1  # nothing was compared


def test_run_from_before_the_aged_cluster_skips_only_that(tmp_path):
    earlier = tmp_path / "earlier.json"
    save_scores({row: STORED[NEWEST][row] for row in rows_of("faults3")}, earlier)
    arguments = "--load", BASELINES / f"{NEWEST}.json", "--against", earlier
    result = invoke("faults3", "aged6", *arguments)
    assert result.exit_code == 0
    assert f"skipping aged6 against {earlier}, which has no aged cluster" in result.output
    assert invoke("faults3", "faults8", *arguments).exit_code == 1


def test_later_file_replaces_whole_clusters(tmp_path):
    figures, old, new = retired("0.5.0")["job6 add_one"], tmp_path / "old", tmp_path / "new"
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


def test_sequence_times_only_its_last_fault():
    figures = measure(sequences.lose_after_blip, size=3)
    assert 1 < figures["callback_median"] <= figures["callback"] < sequences.RECOVERY
    assert figures["errors"] == figures["failed"] == 0


@pytest.mark.long
def test_ack_timeout_has_settled_before_the_uploads(monkeypatch):
    estimators = []

    def make_estimator(config):
        estimators.append(RoundTrips(config))
        return estimators[-1]

    async def situation(world):
        assert max(estimator.timeout for estimator in estimators) < 1.2 * Config.lan().probe_timeout_min

    monkeypatch.setattr(prober, "RoundTrips", make_estimator)
    uploads = CLUSTERS["uploads6"]
    play(replace(uploads, setup=replace(uploads.setup, size=2), changes=[situation]), seed=1)


@pytest.mark.harness
@pytest.mark.parametrize(
    ("release", "commit", "cluster"),
    [(ANCHOR, "997d9da", "faults3"), (NEWEST, RELEASES[NEWEST], "job6")],
)
def test_release_reproduces_its_baseline(release, commit, cluster):
    """Fails if the scorecard uses a newer API, or if its application has changed since the recording."""
    Release.from_git(commit)  # skips without git history
    baseline = STORED[release]
    scores = play_commit(commit, list_cases([cluster], 1, range(1))[:1])
    for row in rows_of(cluster):
        for figure, values in baseline[row].items():
            played = scores[row][figure]
            assert played == values[: len(played)], (row, figure)
