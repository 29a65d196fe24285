"""Builds the page of a `History`, such as that of a failed schedule."""

from collections import Counter
from html import escape
from itertools import groupby

from gossipgroups.formatting.text import printable
from gossipgroups.testing.history import ClockJump, Failure, Fault, History, ProcessChange, ViewChange
from gossipgroups.testing.page.lanes import Lanes
from gossipgroups.testing.page.template import render_run
from gossipgroups.testing.page.track import TrackPoint, extend_track
from gossipgroups.testing.timeline import timeline

LABELS = {
    "correct": "sees the running members",
    "stale": "sees members that are gone",
    "incomplete": "misses running members",
    "paused": "paused",
    "down": "not running",
}
"""Unlike a scenario's states, these ignore the network, because a custom step can change it in any way."""
MARGIN = 0.01
"""The page continues for this fraction of the run, so that the final state is visible."""


def history_page(history: History, title: str) -> str:
    """Return a self-contained HTML page with each host's view, each job's lanes and the timeline."""
    lanes = Lanes()
    for entry in history.entries:
        lanes.add(entry)
    groups = Counter(entry.group for entry in history.entries if isinstance(entry, ViewChange))
    group = max(groups, key=groups.__getitem__, default=None)
    names = [printable(host) for host in history.hosts]
    record = {
        "origin": _ms(history.origin),
        "end": max(1, _ms(history.end * (1 + MARGIN))),
        "states": list(LABELS),
        "labels": LABELS,
        "names": names,
        "zones": [(name, [number]) for number, name in enumerate(names)],
        "chapters": [
            (_ms(entry.time), str(entry) if isinstance(entry, ClockJump) else printable(entry.text))
            for entry in history.entries
            if isinstance(entry, Fault | Failure | ClockJump)
        ],
        "tracks": _tracks(history, group),
        "jobs": lanes.json(history.hosts, _ms),
    }
    introduction = "No group was joined." if group is None else f"The views are those of group {group!r}."
    if failures := [entry for entry in history.entries if isinstance(entry, Failure)]:
        record["start"] = _ms(failures[0].time)
        introduction = f"{failures[0].text}. {introduction}"
    if history.dropped:
        introduction += f" {history.dropped:,} early events were not kept, so the charts are incomplete."
    summary = f'<pre tabindex="0">{escape(timeline(history, is_complete=True))}</pre>'
    return render_run(title, title, introduction, summary, record)


def _tracks(history: History, group: str | None) -> list[list[TrackPoint]]:
    """Return each host's track, which has a point for every change."""
    views: dict[str, set[str]] = {host: set() for host in history.hosts}
    statuses = dict.fromkeys(history.hosts, "started" if history.dropped else "exited")
    tracks: dict[str, list[TrackPoint]] = {host: [] for host in history.hosts}
    for time, entries in groupby(history.entries, key=lambda entry: _ms(entry.time)):
        for entry in entries:
            if isinstance(entry, ProcessChange):
                statuses[entry.host] = entry.change
                if entry.change in ("exited", "crashed"):
                    views[entry.host].clear()
            elif isinstance(entry, ViewChange) and entry.group == group:
                view = views[entry.host]
                (view.add if entry.change == "joined" else view.discard)(entry.member)
        members = {member for host in views for member in views[host] if history.members.get(member) == host}
        for host, view in views.items():
            state = list(LABELS).index(_state(statuses[host], view, members))
            extend_track(tracks[host], TrackPoint(time, state, len(view)))
    return list(tracks.values())


def _state(status: str, view: set[str], members: set[str]) -> str:
    if status in ("exited", "crashed"):
        return "down"
    if status in ("paused", "busy"):
        return "paused"
    return "incomplete" if members - view else "stale" if view - members else "correct"


def _ms(seconds: float) -> int:
    return round(1000 * seconds)
