"""The guarantees of docs/messages.md."""

from collections.abc import Iterator

from sims.nemesis.history import SLACK, THREAD_DELAY, History, Request, Run, Violation
from sims.nemesis.journal import Line
from sims.nemesis.settings import MAJORITY, PLAIN


def at_most_once(history: History) -> Iterator[Violation]:
    """A handler runs at most once per call of `ask_owner`, and once per member for `ask`."""
    for request in history.requests:
        members = {history.by_id[handler.author].member_of(handler) for handler in request.handlers}
        if len(request.handlers) > (1 if request.call.job else len(members)):
            yield Violation("a request is handled twice", request.call, *request.handlers)


def true_outcomes(history: History) -> Iterator[Violation]:
    """Each recipient has one outcome, which tells truly whether its handler ran, and what it returned."""
    for request in history.requests:
        if (result := request.result) is None:
            continue
        if len(dict(result.outcomes)) < len(result.outcomes):
            yield Violation("a member has two outcomes", result)
        for member, outcome in result.outcomes:
            ran = [
                line
                for line in request.handlers
                if member in (None, history.by_id[line.author].member_of(line))
            ]
            if not _is_possible(outcome, request.call, ran) or (ran and not result.may_have_run):
                yield Violation(f"the outcome {outcome!r} is untrue", request.call, *ran, result)


def timeouts(history: History) -> Iterator[Violation]:
    """A call returns within its timeout."""
    for request in history.requests:
        call, process = request.call, history.by_id[request.call.author]
        if (
            process.awake(call.time, min(request.returned, process.stopping, history.end))
            > call.timeout + SLACK
        ):
            yield Violation("a call outlasts its timeout", *request.lines)


def own_state(history: History) -> Iterator[Violation]:
    """A routed handler gets the state and token of its own process's run of the requested shard or key."""
    for request, handler, run in _routed_handlers(history):
        expected = handler.author, request.call.job, request.call.part, handler.token
        if run is None:
            yield Violation("a handler starts without state", request.call, handler)
        elif (run.process.id, run.job, run.part, run.token) != expected:
            yield Violation("the state or token belongs to another run", run.start, request.call, handler)


def handover(history: History) -> Iterator[Violation]:
    """A routed handler starts before its job is cancelled, and a graceful handover lets it finish."""
    for request, handler, run in _routed_handlers(history):
        if run is None:
            continue
        # The library learns of a job's own exception only after its cleanup.
        if run.process.awake(run.ended if run.is_rejected else run.ending, handler.time) > THREAD_DELAY:
            yield Violation(f"a handler starts after the end of {run}", *run.lines, handler)
        if handler.time < run.ending < handler.time + request.call.seconds and _ends_gracefully(history, run):
            yield Violation(f"{run} is cancelled before its handler ends", *request.lines, *run.lines)
        end = min(
            request.served, handler.time + request.call.timeout, run.process.lines.first("SIGKILL", "exit")
        )
        for later in history.by_part[run.job, run.part]:
            is_handover = run.job != MAJORITY and later.process is not run.process
            if is_handover and run.ended < later.began < end and history.were_in_touch(run, later):
                yield Violation(f"{later} starts beside an old handler", *request.lines, later.start)


def _ends_gracefully(history: History, run: Run) -> bool:
    """Return whether neither an exception, a lease, a conflict nor a signal can have ended a run."""
    if run.job != PLAIN or run.is_rejected or run.process.stopping <= run.ending:
        return False
    rivals = [other for other in history.by_part[run.job, run.part] if other is not run]
    has_conflict = any(other.began < run.ending and run.began < other.ended for other in rivals)
    return not has_conflict and history.was_undisturbed(run.ending)


def _is_possible(outcome: str | list[str], call: Line, handlers: list[Line]) -> bool:
    if isinstance(outcome, list):
        return not call.fails and outcome in ([call.request, handler.author] for handler in handlers)
    return outcome in ("gone", "timeout") or bool(handlers) == (outcome == "error")


def _routed_handlers(history: History) -> Iterator[tuple[Request, Line, Run | None]]:
    """Yield each handler of `ask_owner`, with the run whose state it got."""
    for request in history.requests:
        if request.call.job:
            yield from ((request, handler, history.runs.get(handler.run)) for handler in request.handlers)
