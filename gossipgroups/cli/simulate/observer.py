"""Turns the recorder's entries into the figures of every group and job, as they happen."""

from collections import Counter, defaultdict

from gossipgroups.cli.simulate.jobs import summarise_jobs
from gossipgroups.cli.simulate.recording import Recording
from gossipgroups.cli.simulate.result import MAX_EXCEPTIONS, Raised, Result
from gossipgroups.cli.simulate.scenario import Scenario, node_name
from gossipgroups.cli.simulate.summary import Traffic, summarise
from gossipgroups.cli.simulate.views import Views
from gossipgroups.testing.history import Entry, Failure, JobChange, ProcessChange, ViewChange
from gossipgroups.testing.page.lanes import Lanes
from gossipgroups.testing.recorder import Recorder


class _Group:
    """The views of one group. A host is in a view while any of its members is.

    It can have several: a restarted process may join under a new member id before the old one has left.
    """

    def __init__(self, views: Views, recording: Recording | None) -> None:
        self.views = views
        self.recording = recording
        self.joined_from: set[int] = set()
        self._members: defaultdict[int, dict[str, int]] = defaultdict(dict)
        """By observer, the slot of each member that it sees."""
        self._counts: defaultdict[int, Counter[int]] = defaultdict(Counter)

    def set_running(self, now: float, slot: int, *, is_running: bool) -> None:
        self._members.pop(slot, None)
        self._counts.pop(slot, None)
        self.views.set_running(now, slot, is_running=is_running)

    def change(self, now: float, observer: int, subject: int, entry: ViewChange) -> None:
        members, counts, joined = self._members[observer], self._counts[observer], entry.change == "joined"
        if joined == (entry.member in members):
            return  # another coordinator on this host has reported it
        if joined:
            members[entry.member] = subject
            self.joined_from.add(subject)
        else:
            subject = members.pop(entry.member)
        counts[subject] += 1 if joined else -1
        if joined or not counts[subject]:
            is_voluntary = entry.change in ("left", "deleted")
            self.views.callback(
                now, observer, subject, joined=joined, converged=entry.converged, is_voluntary=is_voluntary
            )


class Observer:
    """Listens to `recorder`. With `is_custom`, hosts run the user's program, and need not join any group."""

    def __init__(
        self, scenario: Scenario, seed: int, traffic: Traffic, *, is_custom: bool, record: bool
    ) -> None:
        self._slots = {node_name(slot): slot for slot in range(scenario.slots)}
        self.recorder = Recorder(self._slots, self._add, limit=0)
        self.exits: dict[str, float] = {}
        """The first time at which each host's program ended although no fault had stopped it."""
        self._scenario = scenario
        self._warm_up = scenario.warm_up
        self._traffic = traffic
        self._is_custom = is_custom
        self._record = record
        self._result = Result(seed, "", {})
        self._lanes = Lanes()
        self._groups: dict[str, _Group] = {}
        self._running: set[int] = set()
        self._process_changes: list[tuple[float, int, bool]] = []
        """Replayed for each new group."""

    def _add(self, entry: Entry) -> None:
        now = round(entry.time - self._warm_up, 6)
        self._lanes.add(entry)
        match entry:
            case ViewChange() if self._slots[entry.host] in self._running:
                subject = self._slots[self.recorder.members[entry.member]]
                self._group(entry.group).change(now, self._slots[entry.host], subject, entry)
            case ProcessChange(change="started" | "stopping" | "exited" | "crashed"):
                slot, is_running = self._slots[entry.host], entry.change == "started"
                if entry.change == "exited" and slot in self._running:
                    self.exits.setdefault(entry.host, now)
                if is_running != (slot in self._running):
                    self._running ^= {slot}
                    self._process_changes.append((now, slot, is_running))
                    for group in self._groups.values():
                        group.set_running(now, slot, is_running=is_running)
            case Failure(host=str(host)):
                self._raised(now, host, entry.text)
            case JobChange(change="ended") if entry.reason.startswith("raised"):
                self._raised(now, entry.host, f"{_name_run(entry)} {entry.reason}")

    def _raised(self, now: float, host: str, text: str) -> None:
        result = self._result
        result.exception_count += 1
        if len(result.exceptions) < MAX_EXCEPTIONS:
            result.exceptions.append(Raised(result.seed, now, host, text))

    def _group(self, name: str) -> _Group:
        if name not in self._groups:
            recording = Recording(self._scenario, self._traffic, name, self._lanes) if self._record else None
            listener = None if recording is None else recording.note
            views = Views(self._scenario, listener, everyone_joins=not self._is_custom)
            self._groups[name] = _Group(views, recording)
            for now, slot, is_running in self._process_changes:
                views.set_running(now, slot, is_running=is_running)
        return self._groups[name]

    def finish(self, trace: str) -> Result:
        """Return the figures. The group that most hosts joined comes first, and is the one recorded."""
        result, scenario = self._result, self._scenario
        names = sorted(self._groups, key=lambda name: (-len(self._groups[name].joined_from), name)) or [""]
        for name in names:
            result.groups[name] = summarise(scenario, self._group(name).views, self._traffic, result.seed)
        result.trace, result.recording = trace, self._groups[names[0]].recording
        result.jobs = summarise_jobs(scenario, self._lanes)
        return result


def _name_run(entry: JobChange) -> str:
    if entry.tick is not None:
        return f"tick {entry.tick} of {entry.job}"
    if entry.key is not None:
        return f"key {entry.key!r} of {entry.job}"
    return str(entry.job) if entry.job.shards is None else f"shard {entry.shard} of {entry.job}"
