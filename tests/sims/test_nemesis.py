"""The history checker, on scripted histories and one real one. `sims.nemesis plant` tests it on real bugs."""

import json
import os
import subprocess
import sys
from dataclasses import asdict, replace
from itertools import product
from operator import attrgetter
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner

from sims.nemesis.__main__ import main
from sims.nemesis.bugs import BUGS, OutdatedBug
from sims.nemesis.checks import CHECKS, membership, quorum
from sims.nemesis.checks.membership import DELETED, JOINED, LEFT
from sims.nemesis.cluster import Libraries, missing_requirement
from sims.nemesis.faults import FAULTS
from sims.nemesis.history import History
from sims.nemesis.journal import NEMESIS, Line
from sims.nemesis.recording import record
from sims.nemesis.settings import CHURN, DIRECTORY, MAJORITY, PAIRED, PARTS, PLAIN, TEMPORARY, WORK, Settings
from sims.nemesis.summary import Summary
from sims.nemesis.verdict import Outcome, Verdict
from sims.processes.cluster import ROOT

END = 60
UPDATED = "MemberCapabilitiesUpdated"


class Script:
    """A history that holds. "a" joins at 1 s and runs every part from 30 s, and "c" stops at 25 s."""

    def __init__(self):
        self.lines = []
        self.add(0, NEMESIS, "settings", settings=asdict(Settings()))
        for name in "abc":
            self.add(0, NEMESIS, "start", process=name, name=name, api="threads", is_old=False)
            self.add(0, name, "started", node=name)
            self.add(0, name, "view", members={}, joined=[], left=[], converged=True)
            self.event(2, name, JOINED, ["a", 1], kind="callback")
            for kind in DIRECTORY, PAIRED:
                self.apply(2, name, JOINED, ["a", 1], kind)
            for time in range(2, 25 if name == "c" else END):
                runners = {job: dict.fromkeys(map(str, PARTS[job]), "a") for job in PARTS}
                state = {"groups": {WORK: {"a": ["a", 1]}}, "alive": list("abc"), "ready": list(PARTS)}
                self.add(time, name, "read", began=time, runners=runners, **state)
        self.operate(1, "a", 1, "join", False)
        self.event(0, "a", "NodeJoined", group=None, member=None, node="b")
        self.log(0, "INFO")
        self.add(25, NEMESIS, "SIGTERM", process="c")
        self.add(26, NEMESIS, "exit", process="c", status=0)
        self.add(40, NEMESIS, "calm")
        for job, parts in PARTS.items():
            runs = [self.run(30, None, "a", job, part) for part in parts]
            for name in "ab":
                self.route(50, name, runs[0])
        for time in range(30, END, 3):
            self.tick(time, "a", time)
        self.add(END, NEMESIS, "end")

    def add(self, time, author, kind, **fields):
        self.lines.append(Line(time=time, author=author, kind=kind, **fields))
        return self.lines[-1]

    def edit(self, at, author, kind, **fields):
        """Change the first matching line."""
        line = next(line for line in self.lines if (line.time, line.author, line.kind) == (at, author, kind))
        vars(line).update(fields)

    def event(self, time, author, type_name, value=None, kind="event", **fields):
        defaults = {"group": WORK, "member": "a", "converged": False, "reason": None, "node": None}
        self.add(time, author, kind, type=type_name, value=value, **defaults | fields)

    def apply(self, time, author, type_name, value=None, kind=DIRECTORY):
        self.event(time, author, type_name, value, kind, members={"a": value} if value else {})

    def operate(self, time, author, number, action, outcome, group=WORK, **fields):
        self.add(time, author, "invoke", number=number, group=group, action=action, target=None, **fields)
        self.add(time + 0.5, author, "return", number=number, outcome=outcome)

    def run(self, began, ended, author, job=PLAIN, part=0, token=None):
        run = f"run {len(self.lines)}"
        if ended is not None:
            self.add(ended, author, "ended", run=run)
        return self.add(began, author, "run", run=run, job=job, part=part, token=token or began)

    def tick(self, time, author, tick):
        self.add(time, author, "tick", run=f"tick {time}", tick=tick)
        self.add(time + 0.1, author, "ticked", run=f"tick {time}")

    def drop_ticks(self, start, end):
        self.lines = [line for line in self.lines if not (line.kind == "tick" and start <= line.time <= end)]

    def route(self, time, author, run, seconds=0):
        request = f"{author} {run.job} {time}"
        self.add(
            time,
            author,
            "ask",
            request=request,
            job=run.job,
            part=run.part,
            seconds=seconds,
            timeout=3,
            fails=False,
        )
        self.add(time, run.author, "serve", request=request, run=run.run, token=run.token)
        self.add(time + seconds, run.author, "served", request=request)
        outcomes = [[None, [request, run.author]]]
        self.add(time + seconds, author, "asked", request=request, outcomes=outcomes, may_have_run=True)

    def log(self, time, level, text="trouble"):
        self.add(time, "a", "log", level=level, text=text, is_planned=False)

    def fault(self, began, ended, name):
        self.add(began, NEMESIS, "fault", number=began, fault=name, text="a")
        self.add(ended, NEMESIS, "healed", number=began)

    def give_up(self, time, author, node):
        self.event(time, author, "NodeFailed", group=None, member=None, node=node)

    def lose_sight_of_c(self):
        """Leave a majority that agrees on who is alive."""
        for line in self.lines:
            if line.kind == "read" and line.time > 26:
                line.alive = list("ab")
        for name in "ab":
            self.event(26, name, "NodeLeft", group=None, member=None, node="c")

    def pause(self, began, ended, name):
        self.add(began, NEMESIS, "SIGSTOP", process=name)
        self.add(ended, NEMESIS, "SIGCONT", process=name)
        self.add(ended + 0.1, name, "stall", began=began - 0.1)

    def save(self, folder):
        for author in {line.author for line in self.lines}:
            own = (vars(line).items() for line in self.lines if line.author == author)
            texts = (json.dumps({key: value for key, value in items if key != "author"}) for items in own)
            (folder / f"{author}.jsonl").write_text("\n".join(texts) + '\n{"time": 6')  # cut off by SIGKILL


def judge(*edits):
    script = Script()
    for edit in edits:
        edit(script)
    return Verdict(History(sorted(script.lines, key=attrgetter("time")), END))


BREACHES = {
    "alternation": lambda s: s.event(9, "b", JOINED, ["a", 1], kind="callback"),
    "group_order": lambda s: (s.event(8, "b", JOINED), s.event(9, "b", DELETED, member=None)),
    "view_changes": lambda s: s.edit(0, "b", "view", left=["a"]),
    "monotonic_views": lambda s: (
        s.operate(0, "a", 0, "join", False),
        s.edit(9, "b", "read", groups={WORK: {"a": ["a", 0]}}),
    ),
    "written_values": lambda s: s.event(9, "b", JOINED, ["a", 7]),
    "callback_order": lambda s: s.apply(9, "b", JOINED, ["a", 1], PAIRED),
    "own_writes": lambda s: s.edit(9, "a", "read", groups={}),
    "own_member": lambda s: s.operate(9, "b", 1, "join", "MemberAlreadyJoined"),
    "left_stay_gone": lambda s: (
        s.event(7, "b", JOINED, ["a", 1]),
        s.event(8, "b", LEFT, reason="left"),
        s.event(9, "b", JOINED, ["a", 1]),
    ),
    "dead_stay_gone": lambda s: (
        s.operate(9, "c", 1, "join", True, TEMPORARY),
        s.edit(45, "b", "read", groups={TEMPORARY: {"c": ["c", 1]}}),
    ),
    "convergence": lambda s: (
        s.operate(9, "c", 1, "join", True, CHURN),
        [s.edit(time, "c", "read", groups={CHURN: {"c": ["c", 1]}}) for time in range(10, 25)],
    ),
    "single_owner": lambda s: s.run(20, 31, "b"),
    "runs_once": lambda s: (
        s.fault(15, 29, "isolate"),
        s.edit(29, "a", "read", alive=["a"]),
        s.run(10, 31, "b"),
    ),
    "takeovers": lambda s: (s.lose_sight_of_c(), s.edit(30, "a", "run", time=58)),
    "majority_lease": lambda s: s.run(20, 31, "b", MAJORITY),
    "token_order": lambda s: s.run(10, 20, "b", token=99),
    "drains": lambda s: s.add(10, "c", "drain", wait=0, deadline=1),
    "readiness": lambda s: (s.run(2, 9, "b"), s.edit(2, "b", "read", ready=[])),
    "ticks_once": lambda s: s.tick(34, "b", 33),
    "final_ticks": lambda s: s.drop_ticks(50, END),
    "at_most_once": lambda s: s.lines.append(next(line for line in s.lines if line.kind == "serve")),
    "true_outcomes": lambda s: s.edit(50, "b", "asked", may_have_run=False),
    "timeouts": lambda s: s.edit(50, "b", "asked", time=56),
    "own_state": lambda s: s.edit(50, "a", "serve", token=1),
    "handover": lambda s: s.route(28, "a", s.run(20, 29, "b"), seconds=3),
    "stops": lambda s: s.edit(26, NEMESIS, "exit", time=45),
    "no_errors": lambda s: s.log(9, "ERROR"),
    "no_warnings": lambda s: (s.log(9, "WARNING"), s.lines[0].settings.update(is_graceful=True)),
    "final_members": lambda s: s.operate(9, "b", 1, "join", True, TEMPORARY),
    "final_events": lambda s: s.event(9, "b", LEFT, kind="callback"),
    "final_directories": lambda s: s.apply(9, "a", LEFT),
    "final_owners": lambda s: s.edit(END - 1, "b", "read", runners={PLAIN: {}, MAJORITY: {}}),
    "final_service": lambda s: s.edit(50, "b", "asked", outcomes=[[None, "timeout"]]),
}


def before_quorums(script):
    script.lines[0].settings.update(version=8)


def mixed(script):
    """Half of the workers run a release without quorums."""
    script.lines[0].settings.update(is_mixed=True, version=9)


EXCUSES = [
    ("single_owner", lambda s: (mixed(s), s.fault(20, 29, "loss"), s.edit(29, "a", "read", alive=["a"]))),
    (
        "single_owner",
        lambda s: (mixed(s), s.event(29.5, "a", "NodeSuspected", group=None, member=None, node="b")),
    ),
    ("runs_once", before_quorums),
    ("runs_once", mixed),
    ("runs_once", lambda s: s.pause(16, 28, "b")),
    ("runs_once", lambda s: s.fault(3, 14, "reject")),
    ("takeovers", before_quorums),
    ("takeovers", lambda s: s.fault(27, 39, "loss")),
    ("majority_lease", lambda s: s.pause(25, 30.5, "b")),
    ("token_order", lambda s: s.fault(5, 15, "clock")),
    ("ticks_once", lambda s: s.fault(32, 33, "isolate")),
    ("ticks_once", lambda s: (s.fault(32, 33, "clock"), s.edit(32, NEMESIS, "fault", text="b by -3600 s"))),
    ("final_ticks", lambda s: s.lines[0].settings.update(version=10)),
    ("convergence", lambda s: s.edit(9, "c", "read", alive=["c"])),
    ("dead_stay_gone", lambda s: s.pause(24, 43, "b")),
    ("timeouts", lambda s: s.pause(51, 55, "b")),
    ("no_errors", lambda s: s.edit(9, "a", "log", is_planned=True)),
    ("no_errors", lambda s: s.edit(0, NEMESIS, "start", is_old=True)),
    (
        "final_directories",
        lambda s: (s.edit(0, NEMESIS, "start", is_old=True), s.lines[0].settings.update(version=3)),
    ),
    ("final_directories", lambda s: s.lines[0].settings.pop("version")),
]


def stall(script):
    script.add(5, "a", "stall", began=3)


@pytest.mark.parametrize("check", CHECKS)
def test_breach_fails_only_its_own_check(check):
    verdict = judge(BREACHES[check.__name__])
    assert (verdict.outcome, list(verdict.violations)) == (Outcome.VIOLATED, [check])


@pytest.mark.parametrize(
    "edit",
    [
        lambda s: (
            s.tick(34, "b", 33),
            s.fault(32, 33, "clock"),
            s.edit(32, NEMESIS, "fault", text="b by -20 s"),
        ),
        lambda s: (s.drop_ticks(35, 43), s.fault(34, 36, "terminate")),
    ],
    ids=["repeated with a skewed clock", "skipped in a restart"],
)
def test_mild_fault_excuses_no_wrong_tick(edit):
    assert [check.__name__ for check in judge(edit).violations] == ["ticks_once"]


def test_old_workers_that_have_quorums_must_run_a_job_once():
    verdict = judge(BREACHES["runs_once"], lambda s: s.lines[0].settings.update(is_mixed=True))
    assert [check.__name__ for check in verdict.violations] == ["runs_once"]


@pytest.mark.parametrize(("name", "excuse"), EXCUSES)
def test_documented_exception_is_no_violation(name, excuse):
    verdict = judge(BREACHES[name], excuse)
    assert verdict.outcome is Outcome.HOLDS, str(verdict)


@pytest.mark.parametrize(
    ("kind", "change", "holds"),
    [
        (DIRECTORY, {"members": {"a": ["a", 0]}}, False),
        (DIRECTORY, {"members": {"a": ["a", 1], "c": ["c", 1]}}, False),
        (DIRECTORY, {"time": END + 1}, False),
        (PAIRED, {"members": {"a": ["a", 0]}}, True),
        (PAIRED, {"members": {"a": ["predecessor", 1]}}, False),
        (PAIRED, {"time": END + 1}, False),
    ],
)
def test_directory_must_be_recorded_and_current(kind, change, holds):
    verdict = judge(lambda s: s.edit(2, "b", kind, **change))
    assert [check.__name__ for check in verdict.violations] == ([] if holds else ["final_directories"])


@pytest.mark.parametrize(
    ("time", "value", "holds"),
    [
        (9, ["a", 2], True),
        (1, ["a", 2], False),
        (9, ["a", 1], False),
        (9, ["a", 0], False),
        (9, ["successor", 2], False),
    ],
)
def test_update_must_follow_an_earlier_value_of_its_process(time, value, holds):
    verdict = judge(lambda s: s.apply(time, "c", UPDATED, value))
    assert [check.__name__ for check in verdict.violations] == ([] if holds else ["callback_order"])


def host(script):
    """Let "a" host a member from 9 to 12 s."""
    script.operate(9, "a", 2, "join", True, member="hosted")
    script.operate(12, "a", 3, "leave", False, member="hosted")
    for name, time in product("abc", (10, 11, 12)):
        script.edit(time, name, "read", groups={WORK: {"a": ["a", 1], "hosted": ["a", 2]}})


@pytest.mark.parametrize(
    ("edit", "failed"),
    [
        (lambda s: s.add(12, "a", "block", group=TEMPORARY, reason="removed"), []),
        (lambda s: s.add(12, "a", "block", group=WORK, reason="removed"), ["own_member"]),
        (lambda s: s.event(10, "b", JOINED, ["a", 2]), ["written_values"]),
        (lambda s: s.edit(10, "b", "read", groups={WORK: {"a": ["a", 1]}}), ["convergence"]),
        (
            lambda s: s.edit(12, "a", "invoke", action="update"),
            ["own_writes", "convergence", "final_members"],
        ),
        (lambda s: s.edit(50, "b", "asked", outcomes=[["hosted", ["b plain 50", "a"]]]), ["true_outcomes"]),
    ],
)
def test_hosted_member_is_checked_apart_from_its_host(edit, failed):
    assert [check.__name__ for check in judge(host, edit).violations] == failed


@pytest.mark.parametrize(
    ("reader", "met", "holds"), [("b", 8.5, True), ("b", 3, False), ("b", 10, False), ("a", 8.5, False)]
)
def test_only_peers_may_read_a_predecessor_and_only_just_after_a_merge(reader, met, holds):
    def edit(script):
        script.operate(0, "c", 0, "join", False, member="a")
        script.operate(7, "a", 2, "update", True)
        for time in range(8, END):
            script.edit(time, reader, "read", groups={WORK: {"a": ["a", 2]}})
        script.event(met, reader, "NodeJoined", group=None, member=None, node="c")
        script.edit(9, reader, "read", groups={WORK: {"a": ["c", 0]}})

    violations = judge(edit).violations.get(
        membership.own_writes if reader == "a" else membership.convergence, []
    )
    assert any(violation.text.startswith(f"{reader} ") for violation in violations) != holds


def test_unknown_reason_is_a_violation():
    verdict = judge(lambda s: s.event(3, "b", LEFT, kind="callback", reason="unknown"))
    assert membership.own_member in verdict.violations


@pytest.mark.parametrize(("ended", "holds"), [(20, True), (25, False)])
def test_lost_owner_must_have_time_for_its_cleanup(ended, holds):
    verdict = judge(lambda s: (s.fault(8, 35, "isolate"), s.give_up(9, "a", "b"), s.run(5, ended, "b")))
    assert [check.__name__ for check in verdict.violations] == ([] if holds else ["runs_once"])


def test_old_workers_excuse_no_idle_shard():
    assert judge(BREACHES["takeovers"], mixed).outcome is Outcome.VIOLATED


@pytest.mark.parametrize(("reached", "holds"), [("bc", True), ("b", False)])
def test_new_host_excuses_an_overlap_only_with_a_side_that_has_half(reached, holds):
    def edit(script):
        script.add(9, NEMESIS, "start", process="x", name="x", api="threads", is_old=False)
        script.add(9, "x", "started", node="x")
        script.add(35, NEMESIS, "SIGKILL", process="x")
        script.fault(8, 35, "partition")
        for time in range(10, 32):
            script.edit(time, "a", "read", alive=["a", "x"])
            script.edit(time, "b", "read", alive=list(reached))
        # "c" has stopped, so "a" and "x" are a majority. "y" keeps "b" alone from having half.
        script.add(0, NEMESIS, "start", process="y", name="y", api="threads", is_old=False)
        script.add(0, "y", "started", node="y")
        script.add(35, NEMESIS, "SIGKILL", process="y")
        script.edit(2, "b", "read", alive=list("abcy"))
        script.run(5, 31, "b")

    assert (quorum.runs_once not in judge(edit).violations) == holds


def test_earlier_pause_excuses_no_overlap():
    assert judge(BREACHES["runs_once"], lambda s: s.pause(11, 14, "b")).outcome is Outcome.VIOLATED


def test_fault_alone_excuses_no_overlap():
    assert judge(BREACHES["single_owner"], lambda s: s.fault(20, 35, "loss")).outcome is Outcome.VIOLATED


def test_overlap_with_a_stopping_process_is_a_violation():
    verdict = judge(lambda s: (s.fault(25, 26, "terminate"), s.run(10, 25.5, "c"), s.run(25.2, 28, "b")))
    assert [check.__name__ for check in verdict.violations] == ["single_owner"]


def test_stall_excuses_only_violations_that_depend_on_timing():
    assert judge(stall, BREACHES["timeouts"]).outcome is Outcome.INCONCLUSIVE
    assert judge(stall, BREACHES["at_most_once"]).outcome is Outcome.VIOLATED


def test_stall_excuses_no_crash():
    assert (
        judge(stall, lambda s: s.edit(26, NEMESIS, "exit", time=24.5, status=-11)).outcome is Outcome.VIOLATED
    )


@pytest.mark.parametrize("kind", ["event", "log"])
def test_history_without_evidence_is_inconclusive(kind):
    assert judge(lambda s: s.edit(0, "a", kind, time=END + 1)).outcome is Outcome.INCONCLUSIVE


def test_damaged_history_is_inconclusive(tmp_path):
    Script().save(tmp_path)
    (tmp_path / "a.jsonl").write_text("garbage\n")
    result = CliRunner().invoke(main, ["check", str(tmp_path)])
    assert result.exit_code == 3
    assert "a journal is damaged" in result.output


def test_many_short_stalls_are_inconclusive():
    verdict = judge(lambda s: [s.add(time + 0.5, "b", "stall", began=time) for time in range(20)])
    assert verdict.headline.endswith("b stalled for 10.0 s (longest 0.5 s)")


def test_history_without_a_calm_is_inconclusive():
    assert judge(lambda s: s.edit(40, NEMESIS, "calm", time=END + 1)).outcome is Outcome.INCONCLUSIVE


def test_failure_shows_the_guarantee_the_events_and_the_faults():
    text = str(judge(BREACHES["single_owner"], lambda s: (s.fault(1, 2, "kill"), s.fault(28, 33, "loss"))))
    assert "A shard or key runs twice only if" in text
    assert text.index("20.000 s  b run") < text.index("30.000 s  a run") < text.index("31.000 s  b ended")
    assert "loss (a) from 28.0 to 33.0 s" in text
    assert "kill" not in text


def test_summary_groups_warnings_and_counts_only_conclusive_faults():
    def warn(script):
        script.fault(5, 10, "loss")
        for time, names in (6, "'a'"), (12, "'b', 'c'"), (50, "'c'"):
            script.log(time, "WARNING", f"this node's peers {names} took {time}.5 s")

    summary = Summary()
    summary.add("first", judge(warn))
    summary.add("second", judge(stall, lambda s: s.fault(1, 2, "kill")))
    lines = list(summary.lines())
    assert lines[:4] == [
        "3 × WARNING: this node's peers _ took _ s",
        "  during: loss 1",
        "  up to 15 s after: loss 1",
        "  without a fault: 1",
    ]
    assert {"histories: 2 (holds 1, violated 0, inconclusive 1)", "faults: 1 (loss 1)"} <= set(lines)


@pytest.mark.parametrize(
    ("edit", "status", "word"),
    [(lambda s: None, 0, "holds"), (BREACHES["stops"], 1, "violated"), (stall, 3, "inconclusive")],
)
def test_saved_history_is_checked_again(tmp_path, edit, status, word):
    edit(script := Script())
    script.save(tmp_path)
    result = CliRunner().invoke(main, ["check", str(tmp_path)])
    assert result.exit_code == status
    assert result.output.startswith(f"{tmp_path}: {word}")


def test_missing_packages_are_named(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    result = CliRunner().invoke(main, ["run"])
    assert result.exit_code == 1
    assert "apt-get install iproute2 nftables" in result.output


def test_checker_does_not_import_the_library():
    program = "import sys, sims.nemesis.summary; assert 'gossipgroups' not in sys.modules"
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True)


@pytest.mark.parametrize("check", CHECKS)
def test_planted_bug_still_applies(check):
    bug = BUGS[check.__name__]
    compile(bug.edited_source(), bug.path, "exec")


def test_outdated_bug_is_refused():
    with pytest.raises(OutdatedBug, match="0 times"):
        replace(BUGS["drains"], old="no such code").edited_source()


def test_manual_lists_every_check_and_fault():
    page = (ROOT / "docs/internals/histories.md").read_text("utf-8")
    assert [name for name in [*BUGS, *FAULTS] if f"`{name}`" not in page] == []


@pytest.mark.long
def test_short_history_holds(tmp_path):
    if missing := missing_requirement():
        (pytest.fail if os.environ.get("GOSSIPGROUPS_NETWORKS") == "required" else pytest.skip)(missing)
    faults = "kill", "drain", "pause", "partition"
    settings = Settings(faults=faults, storm=8, fault_gap=1.5, fault_lengths=[1, 2.5], max_load=0.3, pace=1)
    trio.run(record, settings, Libraries(), tmp_path)
    assert not list(Path("/run/netns").glob(f"gg{os.getpid()}-*"))
    verdict = Verdict(History.load(tmp_path))
    if verdict.outcome is Outcome.INCONCLUSIVE:
        pytest.skip(verdict.headline)
    assert verdict.outcome is Outcome.HOLDS, f"{tmp_path}: {verdict}"
    assert verdict.history.faults
    assert verdict.history.lines["block"]


@pytest.mark.parametrize(("is_old", "version"), [(False, 4), (True, 4), (True, 5), (True, 7), (True, 8)])
@pytest.mark.parametrize("event", ["NodeJoined", "NodeSuspected"])
def test_only_an_old_release_may_report_that_a_suspect_left(is_old, version, event):
    def edit(script):
        script.lines[0].settings.update(version=version)
        next(line for line in script.lines if line.kind == "start" and line.name == "b").is_old = is_old
        script.event(7.9, "b", event, group=None, member=None, node="a")

    verdict = judge(BREACHES["left_stay_gone"], edit)
    assert (verdict.outcome is Outcome.HOLDS) == (is_old and version == 4 and event == "NodeSuspected")
