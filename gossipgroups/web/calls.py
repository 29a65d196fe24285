"""The live page's rows for the calls that this process makes."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from itertools import islice
from typing import Any

from gossipgroups.calling.rules.choice import port_of
from gossipgroups.formatting.rows import Fields
from gossipgroups.protocol.groups.view import capabilities_of
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.runtime.call_counts import OUTCOMES, CallCounts, Outcome, RecentCalls

MAX_CALLED_GROUPS = 20
MAX_CALLED_MEMBERS = 100
"""Maximum numbers of groups, and of members per group, that are shown. Those with a problem come first."""
MANY_FAILURES = 5
"""A member is failing if this many of its recent attempts have failed, including one of the last few."""
LAST_FEW = 8
MIN_UNSUCCESSFUL = 3
"""With fewer, an avoided member has no problem yet. One user's cancellation causes a short pause."""
NO_MEMBER_SECONDS = 60.0
"""For this long after a call has found no suitable member, its group has a problem."""


def describe_calls(call_counts: CallCounts, snapshot: Snapshot) -> Fields:
    """Return a truncated list of the called groups, and their number."""
    report, recent = call_counts.report(), call_counts.recent()
    rows = [_group_row(snapshot, group, report[group], recent[group]) for group in report.keys() & recent]
    rows.sort(key=lambda row: (not row["lacks_member"], not row["problem_count"], row["group_id"]))
    return {"outcomes": OUTCOMES, "called_count": len(rows), "calls": rows[:MAX_CALLED_GROUPS]}


def _group_row(snapshot: Snapshot, group: str, counts: Mapping[str, Any], recent: RecentCalls) -> Fields:
    view, avoided = snapshot.views.get(group, {}), set(counts["avoided"])
    latest = {member: recent.outcomes.get(member, ()) for member in view}
    problems = {member: _problem_of(member, latest[member], avoided) for member in view}
    problems |= dict.fromkeys(_find_rejecting(latest), "rejecting")
    problems |= dict.fromkeys(view.keys() & recent.unreachable, "unreachable")
    ordered = sorted(view, key=lambda member: (not problems[member], member))
    return {
        "group_id": group,
        "no_member": counts["no_member"],
        "lacks_member": recent.no_member_age < NO_MEMBER_SECONDS,
        "count": len(view),
        "problem_count": sum(map(bool, problems.values())),
        "members": [
            {
                "member_id": member,
                "address": _published_address(snapshot, group, member),
                "problem": problems[member],
                "attempts": counts["attempts"].get(member, {}),
                "recent": recent.outcomes.get(member, ()),
            }
            for member in islice(ordered, MAX_CALLED_MEMBERS)
        ],
    }


def _problem_of(member: str, outcomes: Sequence[Outcome], avoided: Collection[str]) -> str:
    """Return "avoided", "failing" or nothing. Nobody is avoided in a group whose members all fail."""
    unsuccessful = sum(outcome not in ("succeeded", "rejected") for outcome in outcomes)
    if member in avoided and unsuccessful >= MIN_UNSUCCESSFUL:
        return "avoided"
    failures = [outcome in ("failed", "outage") for outcome in outcomes]
    is_failing = sum(failures) >= MANY_FAILURES and any(failures[-LAST_FEW:])
    return "failing" if is_failing else ""


def _find_rejecting(latest: Mapping[str, Sequence[Outcome]]) -> list[str]:
    """Return the members that answer only with 4xx, provided that the others seldom do."""
    rejecting = {
        member for member, outcomes in latest.items() if outcomes[-LAST_FEW:].count("rejected") == LAST_FEW
    }
    others = Counter(outcome for member in latest.keys() - rejecting for outcome in latest[member])
    return sorted(rejecting) if others["succeeded"] > 2 * others["rejected"] else []


def _published_address(snapshot: Snapshot, group: str, member: str) -> str | None:
    record = snapshot.views[group][member]
    port = port_of(capabilities_of(record))
    return None if port is None else str(Address(snapshot.registers[record.node_id].address.host, port))
