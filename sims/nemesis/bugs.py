"""One bug in the library for each check, with a short history in which the check must find it."""

import shutil
from dataclasses import dataclass, replace
from pathlib import Path

from sims.nemesis.checks import Check, jobs, membership, processes, quorum, requests, settling, ticks
from sims.nemesis.settings import Settings
from sims.processes.cluster import ROOT

LIBRARY = ROOT / "gossipgroups"


class OutdatedBug(Exception):
    """The code that a bug replaces has changed."""


@dataclass(frozen=True)
class Bug:
    """Replaces the text `old` with `new` in one file of the library."""

    check: Check
    effect: str
    path: str
    old: str
    new: str
    settings: Settings

    def edited_source(self) -> str:
        """Return the file with the bug in it. Raises `OutdatedBug`."""
        source = (LIBRARY / self.path).read_text("utf-8")
        if (count := source.count(self.old)) != 1:
            raise OutdatedBug(
                f"cannot plant the bug for {self.check.__name__}: {self.path} has {self.old!r} {count} times "
                "instead of once; update sims/nemesis/bugs.py"
            )
        return source.replace(self.old, self.new)

    def plant(self, folder: Path) -> None:
        """Copy the library into a folder, with the bug."""
        copy = shutil.copytree(LIBRARY, folder / LIBRARY.name, ignore=shutil.ignore_patterns("*.so"))
        (copy / self.path).write_text(self.edited_source(), "utf-8")


def _under(*faults: str, length: float = 2, gap: float = 3) -> Settings:
    """Return settings with a long storm, which the first violation cuts short."""
    return Settings(faults=faults, fault_lengths=[length], fault_gap=gap, storm=120)


_SETTLING = Settings(storm=3, settle_timeout=12)
"""Without a fault or a bug, the cluster has settled at the first check."""
_ONE_LONG_CUT = Settings(faults=["isolate"], long_cuts=1, storm=0.01, settle_timeout=12)
_REPORTS = "protocol/convergence/reports.py"
_OPERATIONS = "protocol/convergence/operations.py"
_ANSWERER = "protocol/messaging/answerer.py"
_CLAIMANT = "jobs/rules/claimant.py"
_TICKS = "jobs/rules/ticks.py"
_LOCAL_JOB = "jobs/runtime/local_job.py"
_EMIT_LEAVE = "self._emit_leave(old, converged, self._reason(old))"

_BUGS = [
    Bug(
        membership.alternation,
        "a leave is not reported",
        _REPORTS,
        _EMIT_LEAVE,
        "pass",
        _under(),
    ),
    Bug(
        membership.group_order,
        "a creation is not reported",
        _REPORTS,
        "self.events.append(GroupCreated(group, converged))",
        "pass",
        _under(),
    ),
    Bug(
        membership.view_changes,
        "a view omits who left",
        "api/views.py",
        "left = frozenset(before.keys() - stayed)",
        "left = frozenset()",
        _under(),
    ),
    Bug(
        membership.monotonic_views,
        "a late datagram overwrites a newer record",
        "protocol/groups/replica.py",
        "old.rank >= register.rank",
        "(old == register if getattr(old, 'group', '') == 'churn' else old.rank >= register.rank)",
        _under("throttle"),
    ),
    Bug(
        membership.written_values,
        "an operation raises after it has applied",
        _OPERATIONS,
        "Done(number, operation.converged)",
        "Refused(number, GossipError()) if joined and joined.group == 'churn' else Done(number, True)",
        _under(),
    ),
    Bug(
        membership.callback_order,
        "a member's joins and leaves overtake each other",
        "api/callbacks/awaiting.py",
        "next(reversed(begun)).watch.kind is held[0].watch.kind",
        "True",
        _under(),
    ),
    Bug(
        membership.own_writes,
        "an update keeps the old value",
        "protocol/groups/rules.py",
        "self._record(group, member, capabilities, shown.epoch)",
        "self._record(group, member, shown.capabilities, shown.epoch)",
        _under(),
    ),
    Bug(
        membership.own_member,
        "a dead process's record blocks a join",
        "protocol/groups/rules.py",
        "if member in self._views[group] and not took_over:",
        "if member in self._views[group]:",
        _under("reschedule", length=0, gap=6),
    ),
    Bug(
        membership.left_stay_gone,
        "a join is replayed after its leave",
        _REPORTS,
        _EMIT_LEAVE,
        f"{_EMIT_LEAVE}; self._emit_transient(old)",
        _under(),
    ),
    Bug(
        membership.dead_stay_gone,
        "a snapshot shows dead members whenever the nodes change",
        "protocol/snapshot.py",
        "state.nodes_changed = False",
        "state.nodes_changed = False; records = state.replica.records.get('churn', {}).items(); "
        "views = views.but({'churn': {member: record for member, record in records if record.capabilities}})",
        _under("replace", gap=8),
    ),
    Bug(
        membership.convergence,
        "an operation waits for nobody",
        _OPERATIONS,
        "self._await(number, {_scope(register) for register in registers})",
        "self._await(number, set())",
        _under("isolate", length=0.8, gap=2),
    ),
    Bug(
        jobs.single_owner,
        "a shard is released before its cleanup",
        _CLAIMANT,
        "stopping=(old.stopping | cancelled) & local.busy",
        "stopping=0",
        replace(_under("drain"), is_graceful=True),
    ),
    Bug(
        quorum.runs_once,
        "a node keeps its runs without answers",
        "protocol/quorum/lease.py",
        "return not self._needs_acks or now < self._ends_at",
        "return True",
        _ONE_LONG_CUT,
    ),
    Bug(
        quorum.takeovers,
        "an absent worker's claims never end",
        "protocol/quorum/electorate.py",
        " and now < self.claims_end(node)",
        "",
        _ONE_LONG_CUT,
    ),
    Bug(
        jobs.majority_lease,
        "one vote is a majority",
        "jobs/rules/majority.py",
        "self._quorum = majority.of // 2 + 1",
        "self._quorum = 1",
        _under("isolate", length=14, gap=20),
    ),
    Bug(
        jobs.token_order,
        "tokens wrap around",
        "jobs/rules/fencing.py",
        "min(max(self.highest + 1, int(wall_time * TOKENS_PER_SECOND)), MAX_TOKEN)",
        "1 + int(wall_time * TOKENS_PER_SECOND) % 1000",
        _under(),
    ),
    Bug(
        jobs.drains,
        "a member that drains stays a candidate",
        _LOCAL_JOB,
        "return _Role(drain_at=drain_at)",
        "return _Role(is_candidate=True, drain_at=drain_at)",
        _under("drain"),
    ),
    Bug(
        jobs.readiness,
        "readiness ignores loads",
        _CLAIMANT,
        "assigned & ~(new.running & local.loaded)",
        "assigned & ~new.running",
        replace(_under("slow_load", length=4, gap=8), max_load=5),
    ),
    Bug(
        ticks.ticks_once,
        "callers do not learn the last tick",
        _TICKS,
        "self._last = max(self._last, ticks.last)",
        "pass",
        _under("terminate"),
    ),
    Bug(
        requests.at_most_once,
        "a retransmission counts as a new request",
        _ANSWERER,
        "ask.number <= (0 if",
        "ask.number < (0 if",
        _under("loss"),
    ),
    Bug(
        requests.true_outcomes,
        "an error is reported as a missing handler",
        _ANSWERER,
        "request.answer.slot, status, value)",
        "request.answer.slot, 2 if status == 1 else status, value)",
        _under(),
    ),
    Bug(
        requests.timeouts,
        "ask_owner ignores its timeout",
        "runtime/ask/routing.py",
        "now + call.timeout",
        "now + 60",
        _under("kill"),
    ),
    Bug(
        requests.own_state,
        "a handler gets the wrong token",
        "jobs/runtime/owner.py",
        "shard_key, run.token)",
        "shard_key, run.token - 1)",
        _under(),
    ),
    Bug(
        requests.handover,
        "a handover does not wait for handlers",
        _LOCAL_JOB,
        "release_at = max(grant.requests.copy().values(), default=now)",
        "release_at = now",
        replace(_under(), pace=0.2),
    ),
    Bug(
        processes.stops,
        "leaving the block waits for a stop that nobody began",
        "api/lifecycle.py",
        "if self._needs_stop:\n                self.stop()",
        "if self._needs_stop:\n                self.wait_stopped().get()",
        _under("terminate"),
    ),
    Bug(
        processes.no_errors,
        "a start is logged as an error",
        "jobs/runtime/job_log.py",
        'logging.INFO, "starts here"',
        'logging.ERROR, "starts here"',
        _under(),
    ),
    Bug(
        processes.no_warnings,
        "a drain is logged as a warning",
        "jobs/runtime/job_log.py",
        'logging.INFO, "is draining"',
        'logging.WARNING, "is draining"',
        replace(_under("drain"), is_graceful=True),
    ),
    Bug(
        settling.final_members,
        "a dead node's members stay",
        "protocol/groups/view.py",
        "and node.status.live",
        "",
        replace(_SETTLING, workers=5, faults=["replace"], fault_lengths=[1], fault_gap=60, settle_timeout=30),
    ),
    Bug(
        settling.final_events,
        "a view never counts as converged",
        "api/views.py",
        "left, report.converged, busy",
        "left, False, busy",
        _SETTLING,
    ),
    Bug(
        settling.final_directories,
        "watch_group reports no updates",
        "api/callbacks/watches.py",
        "record.capabilities == known.capabilities",
        "True",
        _SETTLING,
    ),
    Bug(
        settling.final_owners,
        "nobody claims shard 0",
        _CLAIMANT,
        "startable & ~(claimed_elsewhere | old.claimed)",
        "startable & ~(claimed_elsewhere | old.claimed | 1)",
        _SETTLING,
    ),
    Bug(
        settling.final_service,
        "a member never becomes ready",
        _LOCAL_JOB,
        "offer.is_ready |= ",
        "offer.is_ready &= ",
        _SETTLING,
    ),
    Bug(
        ticks.final_ticks,
        "a tick waits for a write that nobody makes",
        _TICKS,
        "own.converged >= self._check",
        "own.converged > self._check",
        _SETTLING,
    ),
]
BUGS = {bug.check.__name__: bug for bug in _BUGS}
