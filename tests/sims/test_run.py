"""Tests for `python -m sims run`: its input, the attribution of callbacks, and the command."""

import json
import re
from math import ceil, inf
from pathlib import Path

import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipgroups import Config, InvalidValue
from gossipgroups.cli.simulate.document import build, read
from gossipgroups.cli.simulate.figures import Delays
from gossipgroups.cli.simulate.naming import name_targets
from gossipgroups.cli.simulate.output import describe
from gossipgroups.cli.simulate.summary import Traffic, summarise
from gossipgroups.cli.simulate.views import Views
from gossipgroups.testing.latency import Uniform
from sims import replay as replay_command
from sims.__main__ import main
from sims.run.command import run
from sims.run.simulate import schedule_of, simulate
from sims.schedules import BadDocument, dump, load
from sims.schedules.schedule import begin
from sims.schedules.steps import Launch
from sims.scripts.catalogue import FIRST, SCRIPTS
from tests.conftest import without_shift

ROOT = Path(__file__).parents[2]
SHIPPED = sorted((ROOT / "sims" / "scenarios").glob("*.toml"))
FILE = 'nodes = 4\nzones = 2\nloss = "2%"\n\n[config]\nfanout = 2\n\n[[fault]]\ncut = "zone2"\nfor = "5s"\n'


def scenario_of(flags: str):
    return run.make_context("run", flags.split()).params["scenario"]


def invoke(*arguments: str):
    return CliRunner().invoke(main, list(arguments), catch_exceptions=False)


def figures_of(flags: str):
    """Run the command, and return the sides of each fault."""
    result = invoke("run", "--json", *flags.split())
    return [phase["sides"] for phase in json.loads(result.stdout)["phases"][2:]]


# Input.


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_file_equals_flags_however_it_is_saved(tmp_path: Path, encoding: str, newline: str) -> None:
    file = tmp_path / "scenario.toml"
    file.write_text(FILE, encoding, newline=newline)
    assert scenario_of(str(file)) == scenario_of(
        "--nodes 4 --zones 2 --loss 0.02 --set fanout=2 --cut zone2:5"
    )


def test_flags_override_settings_and_append_faults(tmp_path: Path) -> None:
    file = tmp_path / "scenario.toml"
    file.write_text(FILE)
    scenario = scenario_of(f"{file} --nodes 6 --preset WAN --set silent_timeout=2s --kill 1")
    assert (scenario.nodes, scenario.loss) == (6, 0.02)
    assert scenario.config == Config.wan().but(fanout=2, silent_timeout=2.0)
    assert [phase.title for phase in scenario.phases[2:]] == ["cut zone2 for 5 s", "kill 1 node"]


def test_overridden_durations_are_echoed_with_their_unit() -> None:
    text = describe(build({"config": {"silent_timeout": "4 sec", "suspicion_multiplier": 8, "fanout": 2}}))
    assert {"silent_timeout=4s,", "suspicion_multiplier=8,", "fanout=2,"} <= set(text.split())


def test_scenarios_use_the_timing_of_real_programs() -> None:
    assert begin(schedule_of(build({}), 1)).simulation.config == Config.lan()


@pytest.mark.parametrize(
    ("text", "bounds"),
    [
        ("2ms", (0.002, 0.002)),
        (0.002, (0.002, 0.002)),
        ("2e-3", (0.002, 0.002)),
        ("1ms-5ms", (0.001, 0.005)),
        ("1-5 milliseconds", (0.001, 0.005)),
        ("1 - 5 ms", (0.001, 0.005)),
        ("500us–1s", (0.0005, 1.0)),
    ],
)
def test_latency_forms(text, bounds) -> None:
    assert build({"latency": text}).latency == Uniform(*bounds)


@pytest.mark.parametrize(
    ("fault", "slots"),
    [
        ("--kill zone2", {1, 4, 7}),
        ("--kill Node3,node5-6", {2, 4, 5}),
        ("--kill 3", {6, 7, 8}),
        ("--kill 20%", {7, 8}),
        ("--kill 2 --pause 1", {6}),
        ("--kill node2 --stop zone2", {4, 7}),
        ("--add 2 --kill zone1", {0, 3, 6, 9}),
        ("--cut zone1:60s --add 1@20s --kill 1", {9}),
    ],
)
def test_targets(fault: str, slots: set[int]) -> None:
    assert scenario_of(f"--nodes 9 --zones 3 {fault}").phases[-1].slots == slots


@pytest.mark.parametrize(
    ("fault", "restarts", "slots"),
    [
        ("--power-off node2-3@16s", {0: (10, 12), 1: (15, 16), 3: (25, 27)}, {1, 2}),
        ("--kill node3-4:5s@20s", {0: (10, 12), 1: (15, 17), 3: (25, 27)}, {2, 3}),
        ("--pause node2-3:5s@16s", {0: (10, 12), 1: (15, 17), 3: (25, 27)}, {2}),
        ("--stop node2-3:15s@5s", {0: (10, 12), 2: (20, 22), 3: (25, 27)}, {1, 2}),
    ],
)
def test_rolling_restart_yields_to_other_faults(fault, restarts, slots) -> None:
    phases = scenario_of(f"--nodes 4 --restart all {fault}").phases[2:]
    restart, other = sorted(phases, key=lambda phase: not phase.title.startswith("restart"))
    assert {
        slot: (outage.start, outage.end) for outage in restart.outages for slot in outage.slots
    } == restarts
    assert other.slots == slots


def test_node_that_is_lost_while_restarting_stays_down() -> None:
    flags = "--nodes 4 --restart node4:5s --power-off node4:10s@12s"
    steps = schedule_of(scenario_of(flags), 1).steps
    assert sum(isinstance(step, Launch) for step in steps) == 4 + 1
    restart, power_off = (sides["others"] for sides in figures_of(flags))
    assert (restart["leave_seconds"]["count"], restart["join_seconds"]["count"]) == (3, 0)
    assert (power_off["leave_seconds"]["count"], power_off["join_seconds"]["count"]) == (0, 3)


def test_zone_names_match_in_any_unicode_normal_form() -> None:
    assert scenario_of("--nodes 2 --zones nord,su\u0308d --cut s\u00fcd").phases[-1].slots == {1}


def test_faults_follow_the_order_of_flags_unless_timed() -> None:
    scenario = scenario_of("--pause 1:5s --kill 1:2s --pause node1:1s --cut 2:3s@1s")
    assert [(phase.start, phase.title) for phase in scenario.phases[2:]] == [
        (1, "cut 2 nodes for 3 s"),
        (10, "pause 1 node for 5 s"),
        (40, "kill 1 node for 2 s"),
        (67, "pause node1 for 1 s"),
    ]


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--nodes 1001", "between 1 and 1,000"),
        ("--nodes 1000 --add 1", "including added ones"),
        ("--nodes 1000 --duration 1h", "the limit for 1,000 nodes"),
        ("--runs 10001", "10000"),
        ("--loss 2", "such as 2%"),
        ("--loss 1", "such as 2%"),
        ("--loss nan", "such as 2%"),
        ("--latency 50", "without a unit means seconds"),
        ("--latency 5ms-1ms", "from low to high"),
        ("--zone-latency 5ms", "one zone"),
        ("--zones all,eu", "cannot name a zone 'all'"),
        ("--zones eu,EU", "must differ"),
        ("--set probe_perod=1", "did you mean 'probe_period'"),
        ("--zones eu-west,us --cut euwest", "did you mean 'eu-west'"),
        ("--cut zone1", "no node would be on the other side"),
        ("--kill node17", "node1 to node16"),
        ("--kill 17", "between 1 and 16"),
        ("--kill 0%", "between 1 and 16"),
        ("--kill node1 --kill node1", "none of these nodes is running"),
        ("--pause node1:9s --kill node1@12s", "still affects node1; start this one at 19s or later"),
        ("--pause node1 --restart node1", "give that fault a duration"),
        ("--restart all --restart node2@11s", "still affects node2; start this one at 17s"),
        ("--restart node1 --pause node1@11s", "still affects node1; start this one at 12s"),
        ("--pause 1:0s", "at least 1ms"),
        ("--add 1:5s", "add does not take 'for'"),
        ("--batch 2", "only to --restart"),
        ("--kill 1@30s --duration 20s", "to include all faults"),
        ("--html missing/run.html", "does not exist"),
        ("missing.toml", "missing.toml: cannot read"),
    ],
)
def test_invalid_flags_are_refused(flags: str, message: str) -> None:
    result = invoke("run", *flags.split())
    assert result.exit_code == 2
    assert message in result.stderr


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("nodse = 3", "unknown key 'nodse' (did you mean 'nodes'?)"),
        ("packet_loss = 0.1", "did you mean 'loss'"),
        ("[[fault]]\nkill = 1\nduration = 5", "unknown key 'duration' (did you mean 'for'?)"),
        ("[[fault]]\npuase = 1", "fault 1: unknown key 'puase' (did you mean 'pause'?)"),
        ("[[fault]]\nkill = 1\nloss = 0.1", "move it to the top"),
        ("[[fault]]\nkill = 1\ncut = 1", "exactly one of"),
        ("[fault]\nkill = 1", "write [[fault]]"),
        ("nodes = 3\nloss = 2%\n", 'in quotes: loss = "2%"'),
        ("preset = wan", 'in quotes: preset = "wan"'),
        ("nodes =\xa03", "no-break space"),
        ("nodes = true", "must be an integer"),
        ('zones = ["a\\u001b[2J"]', "control characters"),
        ('{"seed": 1}', "sims.replay"),
        ("", "no settings"),
        pytest.param("[[fault]]\nadd = 1\n" * 101, "100 faults", id="faults"),
        pytest.param("#" * 1_000_001, "larger than the limit", id="size"),
    ],
)
def test_invalid_files_are_refused(tmp_path: Path, text: str, message: str) -> None:
    file = tmp_path / "scenario.toml"
    file.write_text(text, "utf-8")
    with pytest.raises(InvalidValue, match=re.escape(message)):
        build(read(file))


@pytest.mark.parametrize("file", SHIPPED, ids=lambda file: file.stem)
def test_shipped_scenarios_can_be_saved_as_schedules(file: Path) -> None:
    schedule = schedule_of(build(read(file)), 1)
    assert load(dump(schedule)) == schedule


# Attribution, with scripted callbacks.


def summary_of(flags: str, callbacks):
    """Summarise three nodes that converge at -20 s, then get (time, observer, subject, joined) callbacks."""
    scenario = scenario_of(f"--nodes 3 {flags}")
    views, traffic = Views(scenario), Traffic(scenario)
    start_up = [(-20.0, observer, subject, True) for observer in range(3) for subject in range(3)]
    for time, observer, subject, joined in (*start_up, *callbacks):
        views.callback(time, observer, subject, joined=joined, converged=time != 14)
    for second in range(-scenario.warm_up, int(scenario.duration)):
        traffic.add(second, 0, 2, 100)
        traffic.add(second, 1, 4, 900 if second == 12 else 100)
    return summarise(scenario, views, traffic)


def test_callbacks_are_timed_from_their_cause_on_each_side() -> None:
    leaves = [(11, 0, 2, False), (12, 1, 2, False), (14, 2, 0, False), (15, 2, 1, False)]
    joins = [(20.25, 0, 2, True), (20.5, 1, 2, True), (21, 2, 0, True), (23, 2, 1, True)]
    start_up, _, cut = summary_of("--cut node3:10s@10s", leaves + joins)
    affected, others = cut["affected"], cut["others"]
    assert start_up["all"].joins.counts == {5.0: 9}
    assert (others.leaves.counts, others.joins.counts) == ({1: 1, 2: 1}, {0.25: 1, 0.5: 1})
    assert (affected.leaves.counts, affected.joins.counts) == ({4: 1, 5: 1}, {1: 1, 3: 1})
    assert (others.recoveries.longest, affected.recoveries.longest) == (0.5, 3)
    assert (affected.unconverged, affected.callbacks, others.unconverged) == (1, 4, 0)
    assert (others.rate(others.datagrams), others.peak_bytes) == (3, 900)
    assert others.false_leaves == affected.false_leaves == 0


@pytest.mark.parametrize(
    "faults",
    [
        "--cut node3:2s@1s",
        "--stop node3@1s",
        "--kill 1:1s@0.5s --add 1@3.5s",
        "--cut 1:3s@0s --pause node1:1s@1s",
        "--restart all@1s --duration 14.5s",
    ],
)
def test_peaks_cover_every_node_and_second(faults) -> None:
    scenario = scenario_of(f"--nodes 3 --preset local {faults}")
    for second in range(-scenario.warm_up, ceil(scenario.duration)):
        for slot in range(scenario.slots):
            views = Views(scenario, everyone_joins=False)  # so that the empty views recover at once
            traffic = Traffic(scenario)
            traffic.add(second, slot, 1, 900)
            summary = summarise(scenario, views, traffic)
            peak = max(figures.peak_bytes for sides in summary for figures in sides.values())
            assert peak == 900, (second, slot)


def test_peak_after_the_recovery_belongs_to_its_side_and_leaves_the_mean_alone() -> None:
    _, steady, pause = summary_of("--pause node3:1s@10s", [])
    assert {side: figures.peak_bytes for side, figures in pause.items()} == {"affected": 0, "others": 900}
    assert (pause["others"].rate(pause["others"].sent_bytes), steady["all"].peak_bytes) == (100, 100)


def test_peak_is_not_blamed_on_the_phase_that_ends_in_its_second() -> None:
    _, steady, kill = summary_of("--kill node3@12.5s", [])
    assert (steady["all"].peak_bytes, kill["others"].peak_bytes) == (100, 900)


@pytest.mark.parametrize(
    ("fault", "suffix"),
    [
        ("--cut 4:60s", " (node13-16)"),
        ("--kill 25%", " (node13-16)"),
        ("--add 2", " (node17-18)"),
        ("--zones 8 --pause zone2", " (node2, node10)"),
        ("--kill node3,node5-6", ""),
        ("--duration 5s", ""),
    ],
)
def test_fault_names_its_nodes_unless_its_title_does(fault, suffix) -> None:
    start_up, *_, last = scenario_of(fault).phases
    assert (name_targets(start_up), name_targets(last)) == ("", suffix)


def test_false_leave_is_counted_and_its_rejoin_is_not_timed() -> None:
    others = summary_of("--pause node3:1s@10s", [(12, 0, 1, False), (13, 0, 1, True)])[2]["others"]
    assert (others.false_leaves, others.leaves.longest, others.joins.longest) == (1, None, None)
    assert (others.recoveries.longest, others.evicted, others.late_leaves) == (2, {1}, 0)


@pytest.mark.parametrize(
    ("fault", "evicted"), [("pause", {2}), ("cut", {2}), ("kill", set()), ("stop", set())]
)
def test_leave_after_the_fault_is_late_and_evicts_only_a_surviving_process(fault, evicted) -> None:
    others = summary_of(f"--{fault} node3:2s@10s", [(11, 0, 2, False), (13, 1, 2, False)])[2]["others"]
    assert (others.leave_callbacks, others.late_leaves, others.false_leaves) == (2, 1, 0)
    assert others.evicted == evicted


def test_late_leave_is_attributed_once() -> None:
    callbacks = [(12, 0, 2, False), (13, 0, 2, True), (15, 0, 2, False), (16, 0, 2, True)]
    others = summary_of("--cut node3:1s@10s", callbacks)[2]["others"]
    assert (others.leaves.counts, others.joins.counts, others.false_leaves) == ({2: 1}, {2: 1}, 1)


def test_leave_after_the_member_was_seen_again_is_false() -> None:
    affected = summary_of("--stop 2:1s@10s", [(11.5, 1, 2, True), (12, 1, 2, False)])[2]["affected"]
    assert (affected.false_leaves, affected.leaves.longest) == (1, None)


def test_permanent_pause_recovers_with_the_last_leave() -> None:
    others = summary_of("--pause node3@10s", [(11, 0, 2, False), (12, 1, 2, False)])[2]["others"]
    assert others.recoveries.longest == 2


def test_missing_callback_means_no_recovery() -> None:
    [(side, figures)] = summary_of("--kill node3@10s", [(11, 0, 2, False)])[2].items()
    assert (side, figures.recoveries.longest) == ("others", inf)
    assert figures.json()["unrecovered_runs"] == 1


@given(st.lists(st.integers(0, 999), min_size=1))
def test_histogram_median_is_the_nearest_rank(samples: list[int]) -> None:
    delays = Delays()
    for sample in samples:
        delays.add(sample)
    assert (delays.median, delays.longest) == (sorted(samples)[(len(samples) - 1) // 2], max(samples))


# Simulated runs.


def test_each_kind_of_loss_has_its_own_detection_time() -> None:
    stop, kill, power_off, pause = figures_of("--nodes 7 --stop 1 --kill 1 --power-off 1 --pause 1:200ms")
    leaves = [sides["others"]["leave_seconds"] for sides in (stop, kill, power_off, pause)]
    assert [leave["count"] for leave in leaves] == [6, 5, 4, 0]
    assert (
        leaves[0]["max"] < leaves[1]["p50"] <= leaves[1]["max"] < Config().silent_timeout < leaves[2]["p50"]
    )


def test_rolling_restart_and_scaling_reach_every_application() -> None:
    restart, add = figures_of("--nodes 4 --restart all --add 2")
    assert restart["all"]["leave_seconds"]["count"] == 4 * 3
    assert restart["all"]["join_seconds"]["count"] == 4 * (3 + 4)
    assert (add["others"]["join_seconds"]["count"], add["affected"]["join_seconds"]["count"]) == (
        4 * 2,
        2 * 6,
    )


def test_zone_latency_applies_only_between_zones() -> None:
    world = begin(
        schedule := schedule_of(scenario_of("--nodes 4 --zones 2 --latency 1ms --zone-latency 1s"), 1)
    )
    for step in schedule.steps[:3]:
        step.take(world)
    delays = [world.simulation.medium.carry(world.address(1), world.address(to), 1, 0.0) for to in (3, 2)]
    assert delays == [(0.001,), (1.0,)]


def test_idle_traffic_is_a_ping_and_an_ack_per_period() -> None:
    result = invoke("run", "--json", "--nodes", "4", "--set", "probe_period=2s")
    steady = json.loads(result.stdout)["phases"][1]["sides"]["all"]
    assert steady["datagrams_per_node_second"] == pytest.approx(1.0, rel=0.05)


def test_saved_schedule_replays_the_same_run(tmp_path: Path) -> None:
    file = tmp_path / "run.json"
    flags = "--nodes 4 --zones 2 --zone-latency 9ms --loss 2% --cut zone2:8s --restart 1:1ms --json"
    [result] = json.loads(invoke("run", *flags.split(), "--schedule", str(file)).stdout)["runs"]
    schedule = load(file.read_text())
    world = begin(schedule)
    for step in schedule.steps:
        step.take(world)
    assert world.simulation.trace_hash == result["trace"]
    world.quiesce()


FAULTS = st.fixed_dictionaries(
    {"at": st.integers(0, 20), "for": st.sampled_from([0.01, 1, 8])},
).flatmap(
    lambda times: st.builds(
        lambda action, target: times | {action: target},
        st.sampled_from(["kill", "power_off", "stop", "pause", "cut", "restart"]),
        st.sampled_from(["1", "node2", "zone1", "zone3"]),
    )
)


@pytest.mark.extended
@settings(max_examples=25, deadline=None)
@given(st.lists(FAULTS, min_size=1, max_size=3), st.integers(0, 1000))
def test_views_recover_from_overlapping_faults(faults, seed: int) -> None:
    try:
        scenario = build({"nodes": 5, "zones": 3, "fault": faults})
    except InvalidValue:
        return
    for sides in simulate(scenario, seed).summary:
        for figures in sides.values():
            assert figures.recoveries.longest != inf
            assert all(delay >= 0 for delay in (*figures.leaves.counts, *figures.joins.counts))


def test_summary_marks_a_recovery_that_outlasts_the_run() -> None:
    text = invoke("run", "--nodes", "3", "--power-off", "1@1s", "--duration", "1.5s").stdout
    assert ">0.5" in text.split()
    assert "--duration" in text


def test_summary_fits_one_screen() -> None:
    lines = invoke(
        "run", "--nodes", "4", "--zones", "[b]x[/b],y", "--cut", "[b]x[/b]:20s"
    ).stdout.splitlines()
    assert len(lines) <= 24
    assert max(map(len, lines)) <= 80
    assert "at 10 s: cut [b]x[/b] for 20 s (node1, node3)" in lines


@pytest.mark.extended
@without_shift()
def test_runs_are_pooled_identically_by_worker_processes() -> None:
    flags = "--nodes 4 --power-off 1"
    singles = [figures_of(f"{flags} --seed {seed}")[0]["others"]["leave_seconds"] for seed in (1, 2, 3)]
    pooled = figures_of(f"{flags} --runs 3 --jobs 2")
    assert pooled == figures_of(f"{flags} --runs 3 --jobs 1")
    leaves = pooled[0]["others"]["leave_seconds"]
    assert (leaves["count"], leaves["max"]) == (9, max(single["max"] for single in singles))


def test_pooled_runs_name_the_evicted_nodes_and_their_seeds() -> None:
    # At this length, the outcome depends on when the node is next probed.
    flags = ["run", "--nodes", "4", "--pause", "node4:2s", "--duration", "16s", "--jobs", "1"]
    singles = [json.loads(invoke(*flags, "--json", "--seed", str(seed)).stdout) for seed in range(1, 9)]
    seeds = [seed for seed, single in enumerate(singles, 1) if single["phases"][2]["leave_callbacks"]]
    assert 1 < len(seeds) < 8
    pooled = json.loads(invoke(*flags, "--json", "--runs", "8").stdout)
    assert pooled["runs"] == [single["runs"][0] for single in singles]
    assert [run["seed"] for run in pooled["runs"] if run["phases"][2]["evicted"] == ["node4"]] == seeds
    assert (pooled["phases"][2]["evicted"], pooled["phases"][2]["evicted_in_seeds"]) == (["node4"], seeds)
    text = " ".join(invoke(*flags, "--runs", "8").stdout.split())
    runs = f"{len(seeds)} of 8 runs (seeds {', '.join(map(str, seeds))})"
    assert f"the other side dropped 1 live member (node4) in {runs}" in text


def test_json_phases_give_their_measurement_windows() -> None:
    phases = json.loads(invoke("run", "--json", "--nodes", "2", "--pause", "1:1s", "--kill", "1").stdout)[
        "phases"
    ]
    times = [(phase["start"], phase["last_action"], phase["end"]) for phase in phases]
    assert times == [(-25, -25, 0), (0, None, 10), (10, 11, 36), (36, 36, 61)]


def test_summary_says_when_no_node_was_evicted() -> None:
    text = invoke("run", "--nodes", "3", "--kill", "1", "--duration", "12s").stdout
    assert "  2 leave callbacks, none of them false; no live member was dropped" in text.splitlines()


def test_summary_of_a_cut_says_which_side_dropped_whom() -> None:
    text = invoke("run", "--nodes", "5", "--cut", "node2,node4-5", "--duration", "20s").stdout
    assert (
        "  12 leave callbacks, none of them false\n"
        "  the affected side dropped 2 live members (node1, node3)\n"
        "  the other side dropped 3 live members (node2, node4-5)\n"
    ) in text


def test_command_without_arguments_has_a_fault() -> None:
    assert [phase.title for phase in scenario_of("").phases[2:]] == ["power off 2 nodes"]
    assert scenario_of("--nodes 3").phases[2:] == ()


@pytest.mark.parametrize(("flags", "engine"), [([], "protocol"), (["--shards=1"], "coordinators")])
def test_output_names_the_engine(flags: list[str], engine: str) -> None:
    arguments = ["run", "--nodes=1", "--duration=1s", *flags]
    assert f"Engine: {engine}" in " ".join(invoke(*arguments).stdout.split())
    assert json.loads(invoke(*arguments, "--json").stdout)["engine"] == engine


# The other commands.


def test_every_script_is_listed() -> None:
    scripts = {
        ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__main__")
        for file in (ROOT / "sims").rglob("*.py")
        if '__name__ == "__main__"' in file.read_text("utf-8")
    }
    subprocesses = {
        "sims.calling.member",
        "sims.calling.traffic",
        "sims.interfaces.section",
        "sims.interfaces.services",
        "sims.processes.worker",
        "sims.nemesis.worker",
        "sims.peers.traffic",
        "sims.peers.worker",
        "sims.processes.relay",
    }
    listed = [script for section in SCRIPTS.values() for script in section]
    assert scripts - subprocesses == {script.split()[0] for script in listed}
    lines = invoke().stdout.splitlines()
    assert all(any(line.startswith(f"  {script} ") for line in lines) for script in listed)
    assert lines[0] == "Try these first"
    for line, script in zip(lines[1 : lines.index("")], FIRST, strict=True):
        assert line.startswith(f"  python -m {script} ")
    assert max(map(len, lines)) <= 80


def test_help_has_every_option_and_valid_examples() -> None:
    text = invoke("--help").stdout
    assert all(option in text for parameter in run.params[1:] for option in parameter.opts)
    assert "silent_timeout" in text
    examples = re.findall(r"python -m sims run (--.*)", text)
    assert len([scenario_of(flags) for flags in examples]) == 6


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_replay_reads_a_byte_order_mark_and_prints_its_timing(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "schedule.json"
    file.write_text('{"seed": 1,\n"nodes": 2, "up": 2}', encoding, newline="\r\n")
    result = CliRunner().invoke(replay_command.main, [str(file), "--no-datagrams"])
    assert result.exit_code == 0
    assert "convergence_deadline=4 (lan: 10)" in result.stderr


def test_schedule_error_suggests_the_closest_field() -> None:
    with pytest.raises(BadDocument, match="did you mean 'nodes'"):
        load('{"seed": 1, "nodse": 2, "up": 2}')


def test_busy_process_outlasts_a_paused_machine():
    def leaves(fault):
        summary = simulate(scenario_of(f"--nodes 4 --{fault} node4:10s"), 1).summary
        return summary[2]["others"].leaves.longest

    assert leaves("busy") is None
    assert leaves("pause") < 3
