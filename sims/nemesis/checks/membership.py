"""The guarantees of docs/concepts.md. A member's value is its writer's id and the operation's number."""

from collections.abc import Iterator
from itertools import pairwise, product
from typing import NamedTuple

from sims.nemesis.history import SLACK, THREAD_DELAY, History, Operation, Process, Violation
from sims.nemesis.journal import Line
from sims.nemesis.settings import CHURN, DIRECTORY, GROUPS, PAIRED, TEMPORARY, WORK

JOINED, LEFT = "MemberJoinedGroup", "MemberLeftGroup"
CREATED, DELETED = "GroupCreated", "GroupDeleted"
CONVERGENCE_DEADLINE = 10.0


def alternation(history: History) -> Iterator[Violation]:
    """On each coordinator, a member's joins and leaves alternate, and its updates come between them."""
    for process, kind in product(history.processes, ("callback", "event")):
        sees_all = kind == "callback" and process.start.api != "trio"  # registered before the start
        last: dict[tuple[str, str], Line] = {}
        for event in (event for event in process.lines[kind] if event.member):
            before = last.get((event.group, event.member))
            if before is None and sees_all and event.type != JOINED:
                yield Violation(f"{event.member} leaves without having joined", event)
            if before is not None and (before.type == LEFT) != (event.type == JOINED):
                yield Violation(f"{event.type} of {event.member} follows {before.type}", before, event)
            last[event.group, event.member] = event


def callback_order(history: History) -> Iterator[Violation]:
    """A member's slow callbacks end in order, and a restart is a leave and a join."""
    # The next change of a member repairs most mistakes, so `final_directories` alone would miss them.
    for process, kind in product(history.processes, (DIRECTORY, PAIRED)):
        last: dict[tuple[str, str], Line] = {}
        for event in (
            event for event in process.lines[kind] if event.member and event.time < process.stopping
        ):
            before = last.get((event.group, event.member))
            if before is None:
                if kind == DIRECTORY and event.type != JOINED:
                    yield Violation(f"{event.type} of {event.member} ends before any join", event)
            elif (before.type == LEFT) != (event.type == JOINED):
                yield Violation(f"{event.type} of {event.member} ends after {before.type}", before, event)
            elif (
                before.value
                and event.value
                and (event.value[0] != before.value[0] or event.value <= before.value)
            ):
                yield Violation(
                    f"an update of {event.member} is no later value of the same process", before, event
                )
            last[event.group, event.member] = event


def group_order(history: History) -> Iterator[Violation]:
    """A group's creation precedes its joins, and its deletion follows the leaves."""
    for process, group in product(history.processes, GROUPS):
        events = [event for event in process.lines["event"] if event.group == group]
        last: dict[str, Line] = {}
        for before, event in pairwise(events):
            if before.member:
                last[before.member] = before
            if (before.type == DELETED) != (event.type == CREATED):
                yield Violation(f"{event.type} of {group!r} follows {before.type}", before, event)
            if event.type == DELETED and (present := [line for line in last.values() if line.type != LEFT]):
                yield Violation(f"{group!r} is deleted before its members have left", *present, event)


def view_changes(history: History) -> Iterator[Violation]:
    """A view's `joined` and `left` lead from the previous view to this one."""
    for process in history.processes:
        views = process.lines["view"]
        for index, view in enumerate(views):
            before = set(views[index - 1].members if index else ())
            stayed = before - set(view.left)
            if set(view.left) - before or sorted([*stayed, *view.joined]) != sorted(view.members):
                yield Violation("the changes do not add up", *views[: index + 1][-2:])


def monotonic_views(history: History) -> Iterator[Violation]:
    """Getters, views and events never go back to a process's earlier value."""
    for process in history.processes:
        last: dict[tuple[str, str, str, str], _Sighting] = {}
        for seen in _sightings(process):
            key = seen.line.kind, seen.group, seen.member, seen.writer
            if seen.number < last.get(key, seen).number:
                yield Violation(f"{seen.writer} goes back in {seen.group!r}", last[key].line, seen.line)
            last[key] = seen


def written_values(history: History) -> Iterator[Violation]:
    """Every value comes from an operation on that member and group that did not raise."""
    for seen in (seen for process in history.processes for seen in _sightings(process)):
        writer = history.by_id[seen.writer]
        operation = writer.operations.get(seen.number)
        if operation is None or (operation.group, operation.member) != (seen.group, seen.member):
            yield Violation(f"nobody wrote this value of {seen.member} in {seen.group!r}", seen.line)
        # A batched update is visible locally, and still raises if its member is evicted before it is sent.
        elif operation.has_raised and (seen.group, operation.action) != (TEMPORARY, "update"):
            yield Violation(f"a failed {operation.action} is visible", *operation.lines, seen.line)


def own_writes(history: History) -> Iterator[Violation]:
    """A process reads its own writes."""
    members = ((process, member) for process in history.processes for member in process.members)
    for (process, member), group in product(members, (WORK, CHURN)):
        writes = process.writes(group, member)
        ends = [*(write.began for write in writes), process.stopping][1:]
        for write, end in zip(writes, ends, strict=True):
            for read in (
                read for read in process.reads_after(write.returned) if read.time < min(end, process.stopping)
            ):
                expected = None if write.action == "leave" else write.number
                is_wrong = _number_read(read, write, process) != expected
                if is_wrong and not _may_show_rival(history, read, process, process, write):
                    yield Violation(f"{process.id} does not read its {write.action}", *write.lines, read)


def own_member(history: History) -> Iterator[Violation]:
    """What a dead process left behind neither blocks nor replaces the member of a running one."""
    for process in history.processes:
        for operation in process.operations.values():
            if (
                operation.has_raised
                and operation.group != TEMPORARY
                and operation.returned < process.stopping
            ):
                yield Violation(f"a valid {operation.action} raises {operation.outcome}", *operation.lines)
        for event in process.lines["callback"]:
            lacks_reason = event.reason == "unknown" and not history.predates_0_8(process)
            if event.reason == "replaced" or lacks_reason:
                yield Violation(f"{event.member} leaves with the reason {event.reason!r}", event)
        for block in process.lines["block"]:
            is_evicted = (block.group, block.reason) == (TEMPORARY, "removed")
            if block.reason and not is_evicted and block.time < process.stopping:
                yield Violation(f"a block loses its member with the reason {block.reason!r}", block)


def left_stay_gone(history: History) -> Iterator[Violation]:
    """A member that has left returns only by joining again."""
    for process, group in product(history.processes, (WORK, CHURN)):
        shown: dict[str, Line] = {}
        left: dict[tuple[str, int], Line] = {}
        for event in (event for event in process.lines["event"] if event.group == group):
            if event.reason == "left" and event.member in shown:
                left[tuple(shown[event.member].value)] = event
            elif event.value:
                shown[event.member] = event
                if (leave := left.get(tuple(event.value))) is None:
                    continue
                # Until 0.7.0, a predecessor's leave was attributed to the member of a suspect.
                writer = history.by_id[event.value[0]]
                was_suspect = process.doubted(writer, leave.time - SLACK, leave.time)
                if not (was_suspect and history.predates_0_8(process)):
                    yield Violation(f"{event.member} is back with its old value", leave, event)


def dead_stay_gone(history: History) -> Iterator[Violation]:
    """Nobody gains the member of a process that ended over a `convergence_deadline` ago."""
    for process, group in product(history.processes, GROUPS):
        for before, read in pairwise(process.reads):
            for writer in map(history.by_id.__getitem__, _writers(read, group) - _writers(before, group)):
                if process.awake(writer.ended, before.began) > CONVERGENCE_DEADLINE + 2 * SLACK:
                    yield Violation(f"{writer.id} appears in {group!r}", *writer.lines["exit"], before, read)


def convergence(history: History) -> Iterator[Violation]:
    """After `True` or `converged=True`, no node that was considered alive reads anything older."""
    for process in history.processes:
        for (claim, writer, write), peer in product(_convergence_claims(history, process), history.processes):
            for read in peer.reads_after(claim.time)[:4]:
                # A node acknowledges a view just before its getters show it.
                if (
                    _is_stale(read, peer, writer, write)
                    and peer.awake(claim.time, read.began) > THREAD_DELAY
                    and process.trusted(peer, write.began, claim.time)
                    and not _may_show_rival(history, read, peer, writer, write)
                ):
                    yield Violation(
                        f"{peer.id} lacks a converged {write.action}", write.lines[0], claim, read
                    )


class _Sighting(NamedTuple):
    line: Line
    group: str
    member: str
    writer: str
    number: int


def _sightings(process: Process) -> Iterator[_Sighting]:
    """Yield every value that a process saw, in order for each kind of line."""
    for read in process.reads:
        for group, members in read.groups.items():
            yield from (_Sighting(read, group, member, *value) for member, value in members.items())
    for view in process.lines["view"]:
        yield from (_Sighting(view, CHURN, member, *value) for member, value in view.members.items())
    for event in process.lines["callback"] + process.lines["event"]:
        if event.value:
            yield _Sighting(event, event.group, event.member, *event.value)


def _writers(read: Line, group: str) -> set[str]:
    return {writer for writer, _ in read.groups.get(group, {}).values()}


def _number_read(read: Line, write: Operation, writer: Process) -> int | None:
    """Return which of a process's operations a reading shows for the member of a write, if any."""
    process, number = read.groups.get(write.group, {}).get(write.member, (None, None))
    return int(number) if process == writer.id else None


def _may_show_rival(history: History, read: Line, reader: Process, writer: Process, write: Operation) -> bool:
    """Return whether a peer's reading shows a rival for the id, whose probe after a merge is pending."""
    if reader is writer and not history.predates_0_8(reader):
        return False
    rival = history.by_id.get(read.groups.get(write.group, {}).get(write.member, [None])[0])
    if rival is None or rival is writer:
        return False
    # The first join has probed any rival that was known by then.
    joined = min(operation.began for operation in (write, *writer.writes(write.group, write.member)))
    met = reader.met(rival)
    return joined < met < read.time + THREAD_DELAY and reader.awake(met, read.began) < SLACK


def _convergence_claims(history: History, process: Process) -> Iterator[tuple[Line, Process, Operation]]:
    """Yield each line that calls a write converged, with the writer and the write."""
    for write in process.operations.values():
        if write.outcome is True and write.group != TEMPORARY:
            yield write.lines[-1], process, write
    for event in process.lines["event"]:
        if event.converged and event.value and event.group != TEMPORARY:
            writer = history.by_id[event.value[0]]
            if (shown := writer.operations.get(event.value[1])) is not None:
                yield event, writer, shown


def _is_stale(read: Line, reader: Process, writer: Process, write: Operation) -> bool:
    """Return whether a reading precedes a write. An absence can also mean a later leave, or a failure."""
    if (number := _number_read(read, write, writer)) is not None:
        return number < write.number
    if writer.node not in read.alive or read.time > min(writer.stopping, reader.stopping):
        return False
    later = (
        other for other in writer.writes(write.group, write.member) if write.began <= other.began <= read.time
    )
    return all(other.action != "leave" for other in later) and reader.trusted(writer, read.began, read.time)
