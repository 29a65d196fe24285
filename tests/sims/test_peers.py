"""Tests for the comparison with Serf and kinship. They assert on counts and cleanup, never on durations."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import replace
from importlib.util import find_spec
from math import inf
from pathlib import Path

import pytest
from click.testing import CliRunner

from gossipgroups import Key
from sims.peers import usage
from sims.peers.__main__ import main
from sims.peers.adapters import KEY_VARIABLE
from sims.peers.cluster import open_cluster
from sims.peers.hosts import Links
from sims.peers.phases import Options
from sims.peers.report import Report, pool
from sims.peers.systems import PEERS, SUBJECT, System, find
from sims.peers.versions import UnusableVersion, open_versions
from sims.peers.worker import EXEC, FORK
from sims.processes.cluster import WorkerFailed
from sims.processes.namespaces import unavailable_reason

ROOT = Path(__file__).parents[2]
COMMAND = [sys.executable, "-m", "sims.peers", "--nodes=2", "--rounds=1", "--drain=0.1"]
ALONE = ["--skip=serf", "--skip=kinship"]

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the benchmark reads /proc")


def _report(**samples) -> Report:
    options = Options(16, 3, 1.0, 1.0, (5,), 30.0, (), isolated=True)
    systems = [System(SUBJECT, "1"), System("serf", "2")]
    return Report(systems, {"kinship": "not installed"}, options, samples, (0.0, 0.5))


def test_table_shows_wins_and_losses_as_ratios() -> None:
    text = (
        _report(
            kill={SUBJECT: [0.01, 0.02, 0.9], "serf": [7.0, 8.0, 9.0]},
            rss={SUBJECT: [29.0, 31.0], "serf": [15.0, 15.0]},
            holds={SUBJECT: [1.0, 1.0, 0.0], "serf": [0.0, 0.0, 0.0]},
        )
        .table()
        .markdown()
    )
    assert "| killed process, median of 3, ms | 20 (10 to 900) | 8,000 (7,000 to 9,000) | 400 |" in text
    assert "| memory, RSS, MiB | 30 | 15 | 0.5 |" in text
    assert "| GIL holds with a false leave, of 3 | 2 | 0 | – |" in text
    assert "Skipped kinship: not installed." in text


def test_runs_are_pooled_and_give_the_range_of_their_ratios():
    runs = [{"kill": {SUBJECT: [ours], "serf": [8.0]}} for ours in (0.1, 0.2, 0.8)]
    text = replace(_report(**pool(runs)), runs=runs).table().markdown()
    assert (
        "| killed process, median of 3, ms | 200 (100 to 800) | 8,000 (8,000 to 8,000) | 40 (10 to 80) |"
        in text
    )


@pytest.mark.long
@pytest.mark.skipif(unavailable_reason() is not None, reason="needs network namespaces")
def test_relay_delays_every_change_and_leaves_nothing_behind():
    options = ["--round-trip=40ms", "--phase=leave", "--phase=congested", "--upload=1", "--json"]
    with subprocess.Popen([*COMMAND, *ALONE, *options], cwd=ROOT, stdout=subprocess.PIPE) as run:
        metrics = json.load(run.stdout)["metrics"]
    values = {name: metric["values"][SUBJECT] for name, metric in metrics.items()}
    assert values["round_trip_ms"] >= 38
    assert values["join_ms"] >= 2 * 38
    assert values["evictions"] <= 2
    assert not list(Path("/run/netns").glob(f"gg{run.pid}-*"))


def test_overlapping_ranges_have_no_ratio() -> None:
    report = _report(leave={SUBJECT: [0.02, 0.03, 0.04], "serf": [0.004, 0.01, 0.047]})
    assert "| 30 (20 to 40) | 10 (4 to 47) | – |" in report.table().markdown()


def test_missed_changes_count_against_the_median() -> None:
    report = _report(join={SUBJECT: [0.1, 0.2, inf], "serf": [0.1, inf, inf]})
    text = report.table().markdown()
    assert "| 200 (100 to missed) | missed | – |" in text
    assert "gossipgroups missed 1 of 3 changes (join)" in text
    join = json.loads(json.dumps(report.as_object(), allow_nan=False))["metrics"]["join_ms"]
    assert join["values"] == {SUBJECT: 200, "serf": None}
    assert join["samples"]["serf"] == [100, None, None]


@pytest.mark.parametrize(("ours", "is_met"), [(0.019, True), (0.021, False), (inf, False)])
def test_goals_compare_medians_of_the_same_run(ours, is_met) -> None:
    report = _report(
        broadcast={SUBJECT: [0.001, ours, inf], "serf": [0.4]},
        query={SUBJECT: [ours], "serf": [6.4]},
        kill={SUBJECT: [0.01], "serf": [7.0]},
    )
    assert report.as_object()["goals"] == {"broadcast": is_met, "query": is_met}
    assert report.table().markdown().count("Goal met" if is_met else "Goal missed") == 2


def test_goal_without_a_baseline_has_no_verdict() -> None:
    report = _report(broadcast={SUBJECT: [0.01], "serf": [inf]}, query={SUBJECT: [0.01], "serf": [6.4]})
    assert report.as_object()["goals"] == {}


def test_peer_without_a_feature_has_empty_cells() -> None:
    assert "median of 1, ms | 10 (10 to 10) | – | – |" in _report(query={SUBJECT: [0.01]}).table().markdown()


def test_missing_peers_are_skipped_with_a_remedy(monkeypatch, tmp_path) -> None:
    failing = shutil.which("false")
    monkeypatch.setenv("PATH", str(tmp_path))
    systems, skipped = find(PEERS, failing)
    assert [system.name for system in systems] == [SUBJECT]
    assert "Debian package" in skipped["serf"]
    assert "--kinship-python" in skipped["kinship"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--kinship-python=/no/such/python"], "is not an executable"),
        ([*ALONE, "--compare=no/such/version"], "nor a git revision"),
        (["--json", "--markdown"], "choose one"),
        ([*ALONE, "--loopback", "--phase=lost"], "cannot measure lost machines"),
    ],
)
def test_impossible_runs_are_refused(arguments, message) -> None:
    result = CliRunner().invoke(main, arguments)
    assert result.exit_code != 0
    assert message in result.output


def test_checkout_that_cannot_be_imported_is_refused(tmp_path) -> None:
    (tmp_path / SUBJECT).mkdir()
    (tmp_path / SUBJECT / "__init__.py").write_text("raise ImportError('half written')")
    with (
        pytest.raises(UnusableVersion, match="half written"),
        open_versions([str(tmp_path)]),
    ):
        pass


@pytest.mark.long
def test_compared_checkout_runs_its_own_code_in_its_own_column(tmp_path) -> None:
    package = tmp_path / SUBJECT / SUBJECT  # a checkout usually has the name of our column
    shutil.copytree(ROOT / SUBJECT, package)
    importers = tmp_path / "importers"
    with (package / "__init__.py").open("a") as file:
        file.write(f"import sys\nprint(sys.argv[0], file=open({str(importers)!r}, 'a'))\n__version__ = '9'\n")
    options = ["--loopback", "--phase=leave", "--limit=120", f"--compare={package.parent}", "--json"]
    found = json.loads(subprocess.check_output([*COMMAND, *ALONE, *options], cwd=ROOT))
    assert found["versions"][f"{SUBJECT}'"] == "9"
    assert importers.read_text().count("worker.py") == 4, "two members, a visitor and a replacement"
    for metric in ("join_ms", "join_running_ms", "leave_ms"):
        assert found["metrics"][metric]["ratios"][f"{SUBJECT}'"] > 0


def test_cpu_time_agrees_with_the_process_clock() -> None:
    assert time.process_time() <= usage.cpu_seconds(os.getpid()) <= time.process_time()


@pytest.mark.long
async def test_leave_of_a_member_that_should_be_running_is_false() -> None:
    async with open_cluster(System(SUBJECT, ""), 3, 60.0, Links(isolated=False)) as cluster:
        assert await cluster.kill() < inf
        assert cluster.false_leaves == 0
        member = cluster.members.pop()
        await member.call("leave")
        await cluster.agree()
        await cluster.replace()  # its records follow those of the leave
        assert cluster.false_leaves >= 1


@pytest.mark.long
@pytest.mark.harness
async def test_imports_count_after_exec_but_not_after_a_fork(tmp_path) -> None:
    shutil.copytree(ROOT / SUBJECT, tmp_path / SUBJECT)
    with (tmp_path / SUBJECT / "__init__.py").open("a") as file:
        file.write(f"import time\nopen({str(tmp_path / 'imported')!r}, 'w').write(str(time.monotonic()))\n")
    async with open_cluster(
        System("copy", "", folder=str(tmp_path)), 2, 60.0, Links(isolated=False)
    ) as cluster:
        for start in (FORK, EXEC):
            _, latency = await cluster.restart_cold(start)
            newest = cluster.members[-1].name
            joined_at = max(r.at for r in cluster._ledger.records if r.subject == newest != r.observer)
            assert (joined_at - latency < float((tmp_path / "imported").read_text())) == (start == EXEC)


@pytest.mark.long
def test_every_phase_produces_a_row() -> None:
    command = [*COMMAND, *ALONE, "--window=2", "--hold=1", "--limit=120", "--json"]
    found = json.loads(subprocess.check_output(command, cwd=ROOT))
    values = {name: metric["values"][SUBJECT] for name, metric in found["metrics"].items()}
    assert values.pop("holds_with_false_leave") in (0, 1)
    expected = {
        "join_ms",
        "join_running_ms",
        "exec_call_ms",
        "exec_ms",
        "fork_call_ms",
        "fork_ms",
        "leave_ms",
        "kill_ms",
        "broadcast_ms",
        "query_ms",
        "idle_cpu_ms",
        "rss_mib",
        "pss_mib",
    }
    assert values.keys() == expected | (set() if unavailable_reason() else {"lost_ms", "idle_bytes"})
    assert None not in values.values()


def _skip_if_missing(system: str) -> None:
    if not (shutil.which(system) if system == "serf" else find_spec(system)):
        pytest.skip(f"{system} is not installed")


@pytest.mark.long
@pytest.mark.harness
@pytest.mark.parametrize("system", [SUBJECT, *PEERS])
async def test_node_with_another_key_cannot_join(system) -> None:
    _skip_if_missing(system)
    async with open_cluster(System(system, ""), 2, 60.0, Links(isolated=False)) as cluster:
        await cluster.stop()
        cluster._environment[KEY_VARIABLE] = Key.generate(os.urandom).text
        with pytest.raises(WorkerFailed, match="join failed"):
            await cluster.replace()


@pytest.mark.long
@pytest.mark.parametrize("peer", PEERS)
async def test_peer_reports_broadcasts_leaves_and_joins(peer) -> None:
    _skip_if_missing(peer)
    async with open_cluster(System(peer, ""), 2, 60.0, Links(isolated=False)) as cluster:
        assert await cluster.broadcast() < inf
        assert await cluster.stop() < inf
        assert await cluster.replace() < inf
        await cluster.agree()


def _sessions() -> dict[int, tuple[int, int]]:
    """Return the parent and the session of each running process."""
    found = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            state, parent, _group, session = path.read_text().rpartition(")")[2].split()[:4]
            if state != "Z":
                found[int(path.parent.name)] = int(parent), int(session)
    return found


def _wait_for(condition) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


@pytest.mark.long
def test_ctrl_c_removes_processes_files_and_namespaces(tmp_path) -> None:
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    workers = set()

    def has_started() -> bool:
        workers.update(pid for pid, ids in _sessions().items() if ids == (run.pid, pid))
        return len(workers) >= (4 if shutil.which("serf") else 2)

    with subprocess.Popen([*COMMAND, "--window=600"], cwd=ROOT, env=environment) as run:
        try:
            _wait_for(has_started)
        finally:
            run.send_signal(signal.SIGINT)
    assert run.returncode == 128 + signal.SIGINT
    _wait_for(lambda: not workers & {session for _, session in _sessions().values()})
    assert not list(tmp_path.iterdir())
    assert not list(Path("/run/netns").glob(f"gg{run.pid}-*"))
