"""Tests for `gossipgroups simulate`. `tests/sims/test_run.py` covers what it shares with `sims run`."""

import json
import os
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest
from click.testing import CliRunner

from gossipgroups import Majority
from gossipgroups.cli.commands import gossipgroups
from gossipgroups.cli.simulate.command import simulate
from sims.run.command import run
from sims.schedules import load
from tests.conftest import without_shift
from tests.support.packages import existing_modules

AGENTS = "tests.cli.simulate.agents"


@pytest.fixture(autouse=True)
def _restore_path(monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))


def invoke(flags: str):
    return CliRunner().invoke(gossipgroups, ["simulate", *flags.split()], catch_exceptions=False)


@cache
def report(flags: str):
    return json.loads(invoke(f"--json {flags}").stdout)


def job_phases(flags: str):
    [job] = report(flags)["jobs"]
    return job["phases"]


# The command.


def test_other_commands_do_not_import_the_simulator() -> None:
    program = (
        "import atexit, sys; from gossipgroups.cli import main; "
        "atexit.register(lambda: print(*sys.modules)); main()"
    )
    output = subprocess.run([sys.executable, "-c", program, "-h"], capture_output=True, text=True, check=True)
    assert "\n  simulate " in output.stdout
    loaded = set(output.stdout.splitlines()[-1].split())
    assert "gossipgroups.cli" in loaded
    assert loaded & existing_modules("gossipgroups.cli.simulate", "trio") == set()


@pytest.mark.long
def test_missing_extra_is_named() -> None:
    program = "import sys; sys.modules['rich'] = None; from gossipgroups.cli import main; main()"
    output = subprocess.run(
        [sys.executable, "-c", program, "simulate"], capture_output=True, text=True, check=False
    )
    assert (output.returncode, "pip install '.[cli]'" in output.stderr) == (2, True)


def test_help_has_the_flags_of_sims_run() -> None:
    text = invoke("-h").stdout
    assert all(option in text for parameter in run.params[1:] for option in parameter.opts)
    assert "gossipgroups simulate --nodes" in text


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--shards 1025", "between 1 and 1,024"),
        ("--shards 257 --majority", "with a majority, shards must be an integer between 1 and 256"),
        ("--nodes 31 --add 1 --shards 4 --majority", "limited to 31 nodes"),
        ("--majority", "majority needs shards"),
        ("--min-members 2", "min_members needs shards"),
        ("--nodes 3 --shards 4 --min-members 4", "between 1 and 3"),
        ("--backend trio", "only to --program"),
        ("--sockets", "only to --program"),
        (f"--program {AGENTS}:in_threads --sockets", "omit --sockets"),
        (f"--shards 4 --program {AGENTS}:in_trio", "remove --shards"),
        ("--program agent", "expected MODULE:FUNCTION or FILE.py:FUNCTION"),
        ("--program no_such_agent:main", "No module named 'no_such_agent'"),
        (f"--program {AGENTS}:in_tiro", "did you mean 'in_trio'"),
        (f"--program {AGENTS}:URL", "has no function"),
        (f"--program {AGENTS}:with_two_arguments", "only the host name"),
        (f"--program {AGENTS}:in_trio --backend threads", "is async"),
        (f"--program {AGENTS}:in_threads --backend asyncio", "is not async"),
    ],
)
def test_invalid_flags_are_refused(flags: str, message: str) -> None:
    result = invoke(flags)
    assert result.exit_code == 2
    assert message in result.stderr


def test_file_sets_the_workload_unless_a_program_replaces_it(tmp_path: Path) -> None:
    file = tmp_path / "scenario.toml"
    file.write_text("nodes = 4\nshards = 8\nmajority = true\nmin_members = 2\n[[fault]]\nadd = 1")
    job = simulate.make_context("simulate", [str(file)]).params["scenario"].job
    assert (job.shards, job.majority, job.min_members) == (8, Majority(of=5), 2)
    assert simulate.make_context("simulate", [str(file), "--program", "a:b"]).params["scenario"].job is None


def test_file_cannot_name_code(tmp_path: Path) -> None:
    file = tmp_path / "scenario.toml"
    file.write_text(f'program = "{AGENTS}:in_trio"')
    result = invoke(str(file))
    assert (result.exit_code, "never names code" in result.stderr) == (2, True)


# Membership.


@pytest.mark.long
def test_figures_agree_with_the_engine(tmp_path: Path) -> None:
    flags = "--nodes 4 --zones 2 --zone-latency 20ms --kill 1@1s --power-off 1@3s --duration 12s"
    ours = report(f"{flags} --schedule {tmp_path}/run.json")["phases"]
    theirs = json.loads(CliRunner().invoke(run, ["--json", *flags.split()]).stdout)["phases"]
    assert [phase["leave_callbacks"] for phase in ours] == [0, 0, 3, 2]
    assert [phase["leave_callbacks"] for phase in theirs] == [0, 0, 3, 2]
    for phases in (ours, theirs):
        steady, kill, power_off = (next(iter(phase["sides"].values())) for phase in phases[1:])
        assert steady["datagrams_per_node_second"] == pytest.approx(2, rel=0.3)
        assert 0.02 < kill["leave_seconds"]["max"] < 0.5 < power_off["leave_seconds"]["p50"] < 5
    assert load((tmp_path / "run.json").read_text()).nodes == 4


@pytest.mark.long
def test_every_fault_has_its_effect_and_ends() -> None:
    # A node that has refuted late, as a busy one may, gets about 6 s in its pause.
    faults = "--stop 1:3s@1s --busy 1:5s@8s --pause 1:8s@14s --cut 1:9s@24s --restart 1@38s --add 1@44s"
    phases = report(f"--nodes 3 --shards 4 {faults} --duration 50s")["phases"][2:]
    assert [phase["leave_callbacks"] for phase in phases] == [2, 0, 2, 4, 2, 0]
    assert [bool(phase["evicted"]) for phase in phases] == [False, False, True, True, False, False]
    for side in (side for phase in phases for side in phase["sides"].values()):
        assert (side["unrecovered_runs"], side["false_leaves"]) == (0, 0)


# Shards.

CUT = "--nodes 3 --shards 6 --cut 1:40s@1s --duration 46s"


@pytest.mark.long
def test_cut_idles_the_shards_of_the_small_side() -> None:
    *_, cut = job_phases(CUT)
    assert cut["overlap"]["shards"] == cut["idle"]["unfinished"] == 0
    assert 10 < cut["idle"]["max_seconds"] < 20


@pytest.mark.long
def test_both_sides_of_a_cut_run_every_shard_if_jobs_do_not_wait() -> None:
    start_up, steady, cut = job_phases(f"{CUT} --set doubt_timeout=0")
    assert (start_up["idle"]["shards"], steady["idle"]["shards"], steady["moves"]) == (6, 0, 0)
    assert cut["overlap"]["shards"] == 6
    assert 30 < cut["overlap"]["max_seconds"] < 41
    assert cut["moves"] >= 6
    assert cut["overlap"]["unfinished"] == cut["idle"]["unfinished"] == 0


@pytest.mark.long
def test_majority_turns_overlap_into_idle_time() -> None:
    start_up, _, cut = job_phases(f"{CUT} --majority")
    assert start_up["idle"]["max_seconds"] >= 10
    assert (cut["overlap"]["shards"], cut["idle"]["unfinished"]) == (0, 0)
    assert cut["idle"]["max_seconds"] >= Majority(of=3).cleanup


@pytest.mark.long
def test_too_few_members_leave_shards_idle_until_the_end() -> None:
    text = invoke("--nodes 2 --shards 4 --min-members 2 --kill 1@1s --duration 3s").stdout
    shards, longest, *_ = text.rpartition("at 1 s: kill 1 node")[2].split()
    assert (shards, longest) == ("4", ">2")
    assert max(map(len, text.splitlines())) <= 80


@pytest.mark.long
@without_shift()
def test_runs_are_pooled_identically_by_worker_processes() -> None:
    flags = f"--nodes 3 --kill 1@1s --duration 3s --program {AGENTS}:in_threads --runs 2"
    pooled = report(f"{flags} --jobs 2")
    assert pooled == report(f"{flags} --jobs 1")
    assert len({one["trace"] for one in pooled["runs"]}) == 2
    assert pooled["jobs"][0]["phases"][2]["moves"] == sum(one["phases"][2]["moves"] for one in pooled["runs"])


# Programs.


@pytest.mark.long
def test_program_can_use_simulated_sockets() -> None:
    found = report(f"--nodes 3 --duration 1s --program {AGENTS}:calling_node1 --backend asyncio --sockets")
    assert (found["group"], found["exceptions"], found["warnings"]) == ("readers", [], [])


@pytest.mark.long
@pytest.mark.parametrize("program", ["in_trio", "in_asyncio --backend asyncio", "in_threads"])
def test_program_gets_figures_for_its_group_and_job(program: str) -> None:
    found = report(f"--nodes 3 --kill 1:3s@1s --duration 8s --program {AGENTS}:{program}")
    assert (found["group"], found["exceptions"], found["warnings"]) == ("readers", [], [])
    others = found["phases"][2]["sides"]["others"]
    assert (others["leave_seconds"]["count"], others["join_seconds"]["count"]) == (2, 2)
    assert (others["unrecovered_runs"], others["false_leaves"]) == (0, 0)
    [job] = found["jobs"]
    kill = job["phases"][2]
    assert (job["group"], job["shards"], kill["overlap"]["shards"]) == ("readers", 6, 0)
    assert min(kill["idle"]["shards"], kill["moves"] / 2) >= 2


@pytest.mark.long
@pytest.mark.parametrize(
    "program", ["in_trio", "in_asyncio --backend asyncio", "in_threads", "with_own_config"]
)
def test_preset_and_settings_reach_the_program(program: str, monkeypatch) -> None:
    monkeypatch.delenv("GOSSIPGROUPS_PRESET", raising=False)
    settings = "--preset wan --set probe_period=4s --set doubt_timeout=forever"
    found = report(f"--nodes 2 --duration 20s {settings} --program {AGENTS}:{program}")
    assert (found["exceptions"], found["warnings"]) == ([], [])
    # A node sends a ping and an acknowledgement in each probe period.
    assert found["phases"][1]["sides"]["all"]["datagrams_per_node_second"] == pytest.approx(0.5, abs=0.1)
    assert "GOSSIPGROUPS_PRESET" not in os.environ


@pytest.mark.long
def test_title_omits_a_preset_that_the_program_has_not_used(tmp_path: Path) -> None:
    flags = f"--nodes 1 --duration 1s --program {AGENTS}:with_own_config --html {tmp_path}/run.html"
    assert invoke(f"{flags} --preset wan").stdout.startswith("1 node, wan preset, ")
    assert invoke(f"{flags} --preset local").stdout.startswith("1 node, the program's own Config, ")
    assert "local preset" not in (tmp_path / "run.html").read_text("utf-8")


@pytest.mark.long
def test_variables_of_the_shell_reach_only_a_program_and_yield_to_flags(monkeypatch) -> None:
    flags = "--nodes 2 --duration 1s"
    expected = invoke(flags).stdout
    monkeypatch.setenv("GOSSIPGROUPS_PRESET", "local")
    monkeypatch.setenv("GOSSIPGROUPS_PROBE_PERIOD", "2s")
    assert invoke(flags).stdout == expected
    result = invoke(f"{flags} --preset lan --program {AGENTS}:in_trio")
    assert "differs from the scenario's in probe_period. " in result.stderr
    assert os.environ["GOSSIPGROUPS_PRESET"] == "local"


@pytest.mark.long
def test_member_id_that_outlives_its_process_does_not_hide_the_successor() -> None:
    found = report(f"--nodes 3 --power-off 1:100ms@1s --duration 15s --program {AGENTS}:in_threads")
    others = found["phases"][2]["sides"]["others"]
    assert (others["unrecovered_runs"], others["false_leaves"]) == (0, 0)


@pytest.mark.long
def test_hosts_may_stay_out_of_a_group_or_leave_it() -> None:
    flags = f"--nodes 3 --kill node1@8s --duration 10s --program {AGENTS}:in_two_groups"
    found = report(flags)
    assert (found["group"], list(found["other_groups"])) == ("readers", ["planners"])
    planners = found["other_groups"]["planners"]
    assert [(phase["leave_callbacks"], phase["evicted"]) for phase in planners] == [(0, []), (0, []), (2, [])]
    assert not any(side["unrecovered_runs"] for phase in planners for side in phase["sides"].values())


@pytest.mark.long
def test_hosted_members_count_for_their_host() -> None:
    found = report(f"--nodes 3 --kill node1@2s --duration 4s --program {AGENTS}:with_hosted_members")
    assert [phase["leave_callbacks"] for phase in found["phases"]] == [0, 0, 2]


@pytest.mark.long
def test_job_that_never_starts_is_idle_from_its_call() -> None:
    _, steady = job_phases(f"--nodes 2 --duration 4s --program {AGENTS}:waiting_for_more")
    assert steady["idle"] == {"shards": 1, "max_seconds": 3, "shard_seconds": 3, "unfinished": 1}


@pytest.mark.long
def test_periodic_job_counts_ticks_and_named_keys_count_as_keys() -> None:
    flags = f"--nodes 2 --kill all:21s@11s --duration 44s --program {AGENTS}:with_ticks_and_keys"
    periodic, keyed = report(flags)["jobs"]
    _, steady, kill = periodic["phases"]
    assert (periodic["kind"], steady["idle"]["shards"], kill["idle"]["shards"]) == ("ticks", 0, 0)
    assert [steady["ticks"][name] for name in ("due", "missed", "repeated")] == [3, 0, 0]
    # The kill interrupts the tick at 10 s, and no process lives at the next four.
    assert [kill["ticks"][name] for name in ("due", "missed", "repeated")] == [6, 5, 0]
    assert (keyed["kind"], keyed["keys"]) == ("keys", 10)
    assert [phase["idle"]["shards"] for phase in keyed["phases"]] == [10, 0, 10]


@pytest.mark.long
def test_nightly_job_is_neither_idle_nor_shown_as_tested() -> None:
    text = invoke(f"--nodes 1 --duration 1s --program {AGENTS}:with_nightly_job").stdout
    assert "periodic job 'report-of-the-whole-day' of 'readers'\n  no tick was due" in text
    heading = text.partition("job 'tenants' of 'readers', 10 keys\n")[2].splitlines()[1]
    assert heading.split() == ["keys", "max,s", "total,s"] * 2 + ["moves"]


@pytest.mark.long
def test_exceptions_have_their_host_and_time() -> None:
    result = invoke(f"--nodes 3 --duration 8s --program {AGENTS}:failing")
    assert result.exit_code == 1
    assert result.stdout.splitlines()[-3] == "2 exceptions"
    program, job = (line.split(maxsplit=2)[1:] for line in result.stdout.splitlines()[-2:])
    assert 2 <= float(program[0]) < 2.1  # its coordinator leaves first
    assert program[1] == "s on node2, seed 1: ValueError: disk full"
    assert job == ["4.000", "s on node1, seed 1: job 'planner' of 'readers' raised KeyError: '<b>plan</b>'"]
    assert 'raise ValueError("disk full")' in result.stderr
    assert "testing/cluster.py" not in result.stderr
    assert "live member" not in result.stdout


@pytest.mark.long
def test_exception_of_a_retried_key_is_reported() -> None:
    result = invoke(f"--nodes 1 --duration 1s --program {AGENTS}:failing_key")
    assert result.exit_code == 1
    assert "key 'acme' of job of 'readers' raised ValueError: bad tenant" in result.stdout


@pytest.mark.long
def test_seed_determines_a_programs_random_numbers() -> None:
    flags = f"--json --nodes 1 --duration 1s --program {AGENTS}:failing_at_random --seed"
    first, again, other = (json.loads(invoke(f"{flags} {n}").stdout)["exceptions"][0] for n in (1, 1, 2))
    assert first["time"] == again["time"] != other["time"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("flags", "warning"),
    [
        ("returning", "ended by itself on node1, node2, first at -25.000 s"),
        ("returning", "joined no group"),
        ("with_own_config", "the program's Config differs from the scenario's in "),
        ("named_by_process", "share os.getpid()"),
        ("opening_a_socket", "cannot simulate the program"),
    ],
)
def test_misleading_runs_are_flagged(flags: str, warning: str) -> None:
    assert warning in invoke(f"--nodes 2 --duration 1s --program {AGENTS}:{flags}").stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("flags", "backend"), [("in_asyncio --backend trio", "asyncio"), ("in_trio --backend asyncio", "trio")]
)
def test_wrong_back_end_gives_advice_instead_of_figures(flags: str, backend: str) -> None:
    result = invoke(f"--nodes 2 --duration 1s --program {AGENTS}:{flags}")
    assert (result.exit_code, result.stdout) == (1, "")
    assert f"pass --backend {backend}\n" in result.stderr


@pytest.mark.long
def test_asyncio_program_is_recognised_by_its_failure_in_trio() -> None:
    found = report(f"--nodes 2 --duration 1s --program {AGENTS}:in_asyncio")
    assert (found["group"], found["exceptions"]) == ("readers", [])


@pytest.mark.long
def test_asyncio_program_is_recognised_by_its_imports_and_runs_once(tmp_path: Path) -> None:
    file = tmp_path / "asyncio_agent.py"
    file.write_text("import asyncio\nasync def main():\n    print('starting')\n    await asyncio.sleep(99)")
    result = invoke(f"--nodes 1 --duration 1s --program {file}:main")
    assert (result.exit_code, result.stderr.count("starting")) == (0, 1)


def test_program_file_that_starts_on_import_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "eager_agent.py"
    file.write_text("import gossipgroups\ngossipgroups.get_coordinator('gossip:///eager', 'a').start()")
    result = invoke(f"--program {file}:main")
    assert result.exit_code == 2
    assert "eager_agent.py, line 2" in result.stderr


@pytest.mark.long
def test_exit_of_a_program_does_not_prolong_the_recovery_from_a_fault() -> None:
    others = report(f"--nodes 4 --kill node4@1s --duration 3s --program {AGENTS}:failing")["phases"][2][
        "sides"
    ]["others"]
    assert others["recovery_seconds"]["max"] < 0.5


@pytest.mark.long
def test_ctrl_c_ends_the_command_quietly() -> None:
    result = invoke(f"--nodes 1 --program {AGENTS}:interrupted")
    assert (result.exit_code, result.stdout, result.stderr) == (130, "", "")


@pytest.mark.long
@pytest.mark.parametrize(("fault", "count"), [("--power-off 2", 1), ("--pause 2", 1), ("--cut 1", 0)])
def test_wait_that_has_ended_is_explained_unless_other_nodes_could_run_the_jobs(fault, count, tmp_path):
    page = tmp_path / "run.html"
    result = invoke(f"--nodes 4 --shards 8 {fault}:15s@1s --duration 25s --html {page}")
    for text in (result.stderr, page.read_text("utf-8")):
        assert text.count("jobs waited from") == count
        assert text.count("it reaches only 2 of 4 voting hosts; absent: ") == count
