"""Executes `ask` calls, and passes received requests to the application's handlers with backpressure."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from math import inf

from gossipgroups.errors import CoordinatorClosed, GroupNotCreated
from gossipgroups.logs import logger
from gossipgroups.protocol.messaging import asker
from gossipgroups.protocol.messaging.answerer import Incoming
from gossipgroups.protocol.messaging.messenger import Messenger
from gossipgroups.protocol.registers import decode_capabilities
from gossipgroups.protocol.wire.messages import BUSY, NO_HANDLER
from gossipgroups.replies import Replies
from gossipgroups.runtime.calls import Call
from gossipgroups.runtime.drop_log import REMINDER_INTERVAL
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.transport.reactor.futures import Future

MAX_RUNNING = 16
"""Concurrent calls of one handler. Each open `ask` allows one more, because it may be waiting for it."""
MAX_RUNNING_WHILE_ASKING = 256
"""The limit including those additional calls, each of which may occupy a thread."""
MAX_QUEUED = 1024
"""Requests that wait for one handler."""


@dataclass(frozen=True, slots=True)
class AskCall(Call):
    """Send a request to members of a group."""

    group: str
    topic: str
    value: bytes
    to: tuple[str, ...] | None
    timeout: float
    result: Future[Replies] = field(default_factory=Future)

    def fail(self, error: BaseException) -> None:  # noqa: D102
        self.result.set_exception(error)


@dataclass(frozen=True, slots=True)
class Reply(Call):
    """Report that a handler has ended."""

    request: Incoming
    status: int
    value: bytes = b""


@dataclass(slots=True)
class _Backlog:
    """The requests for one handler. Queued ones come with the time at which they are refused."""

    running: int = 0
    queued: deque[tuple[float, Incoming]] = field(default_factory=deque)
    due: float = inf
    """A lower bound of those times."""


class MessageTable:
    """One node's open calls and unanswered requests."""

    def __init__(self, handle: NodeHandle, messenger: Messenger) -> None:
        self._handle = handle
        self._messenger = messenger
        self._calls: dict[asker.Call, AskCall] = {}
        self._backlogs: dict[tuple[str, str], _Backlog] = {}
        self._refusals: dict[tuple[str, str], tuple[int, float]] = {}
        """For each handler, the number of refused requests and the time of the last warning."""
        handle.stopped.call_when_done(self._fail_unfinished)

    def execute(self, call: AskCall | Reply, now: float) -> None:
        """Execute a call from the application. The caller must then run a turn."""
        if isinstance(call, Reply):
            self._backlogs[call.request.group, call.request.topic].running -= 1
            if call.status == BUSY:
                self._refuse(call.request, now)
            else:
                self._messenger.reply(call.request, call.status, call.value)
            return
        started = asker.Call(call.group, call.topic, call.value, now + call.timeout)
        try:
            self._messenger.ask(started, call.to, now)
        except GroupNotCreated as error:
            call.fail(error)
        else:
            self._calls[started] = call

    def step(self, now: float) -> float:
        """Deliver the results and the requests of this turn, and return the next deadline."""
        for call in self._messenger.take_finished():
            values = {member: decode_capabilities(value) for member, value in sorted(call.values.items())}
            self._calls.pop(call).result.set_result(Replies(values, dict(sorted(call.failed.items()))))
        for request in self._messenger.take_incoming():
            backlog = self._backlogs.setdefault((request.group, request.topic), _Backlog())
            if len(backlog.queued) < MAX_QUEUED:
                # Leave half of the sender's timeout for the handler, or for the refusal to arrive.
                refuse_at = (now + request.expires_at) / 2
                backlog.queued.append((refuse_at, request))
                backlog.due = min(backlog.due, refuse_at)
            else:
                self._refuse(request, now)
        deadline = inf
        for key, backlog in list(self._backlogs.items()):
            self._start_handlers(key, backlog)
            deadline = min(deadline, self._refuse_overdue(backlog, now))
            if not backlog.running:
                del self._backlogs[key]
        return deadline

    def _start_handlers(self, key: tuple[str, str], backlog: _Backlog) -> None:
        handler = self._handle.handlers.get(key)
        concurrency = min(MAX_RUNNING + len(self._calls), MAX_RUNNING_WHILE_ASKING)
        limit = MAX_QUEUED if self._handle.is_polled else concurrency
        while backlog.queued and (handler is None or backlog.running < limit):
            _, request = backlog.queued.popleft()
            if handler is None:
                self._messenger.reply(request, NO_HANDLER)
            else:
                backlog.running += 1
                self._handle.run_handler(handler, request)

    def _refuse_overdue(self, backlog: _Backlog, now: float) -> float:
        if now >= backlog.due:
            for refuse_at, request in backlog.queued:
                if refuse_at <= now:
                    self._refuse(request, now)
            backlog.queued = deque(entry for entry in backlog.queued if entry[0] > now)
            backlog.due = min((refuse_at for refuse_at, _ in backlog.queued), default=inf)
        return backlog.due

    def _refuse(self, request: Incoming, now: float) -> None:
        self._messenger.reply(request, BUSY)
        key = request.group, request.topic
        if key not in self._handle.handlers:  # peers must not be able to grow the table
            return
        count, logged_at = self._refusals.get(key, (0, now))
        count += 1
        # Warn at 1, 2, 4, 8, … so that overload cannot fill the log, and again for a later incident.
        is_due = count.bit_count() == 1 or now - logged_at >= REMINDER_INTERVAL
        self._refusals[key] = count, now if is_due else logged_at
        if is_due:
            logger.warning(
                "the handler for %(topic)r in group %(group_id)r is too slow or hangs: %(count)d request(s) "
                "refused as busy so far",
                coordinator=self._handle.settings.name,
                topic=request.topic,
                group_id=request.group,
                count=count,
            )

    def _fail_unfinished(self) -> None:
        for call in self._calls.values():
            call.fail(CoordinatorClosed("the coordinator stopped before every member had answered"))
