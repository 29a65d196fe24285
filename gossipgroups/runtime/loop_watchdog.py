"""Reports an application's event loop that is blocked. Peers cannot tell, because the node still answers.

While the loop is blocked, the node publishes a *mark*, so that callers prefer other members. The mark is a
record in a hidden group, and so changes no capability and triggers no watch. It is no valid claim of any job,
so the jobs of every release ignore it.
"""

from collections.abc import Callable

from gossipgroups.process.logs import logger
from gossipgroups.process.stacks import describe_frames
from gossipgroups.protocol.groups.rules import Join, Leave
from gossipgroups.protocol.ids import CLAIM_GROUPS, NodeId
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.runtime.calls import Operation
from gossipgroups.runtime.handle import EventLoop, NodeHandle

PATIENCE = 10.0
"""Seconds after which a loop counts as blocked, unless `Config.busy_timeout` is shorter."""
CHECKS = 4
"""Checks within that time. A pause of the whole process, however long, counts as one."""
MIN_INTERVAL = 0.25
SLACK = 0.1
"""The part of an interval for which a check waits for a turn, so that it needs no wake-up of its own."""
RECOVERY_INTERVAL = 0.1
"""Seconds between looks at a blocked loop, so that its members get calls again as soon as it runs."""

_MARK_GROUP = CLAIM_GROUPS[0]


def is_blocked(snapshot: Snapshot, node_id: NodeId) -> bool:
    """Return whether a node has reported that its application's event loop is blocked."""
    return _mark_of(node_id) in snapshot.claims.get(_MARK_GROUP, ())


def _mark_of(node_id: NodeId) -> str:
    return f"blocked/{node_id.hex()}"


class LoopWatchdog:
    """Keeps `handle.status.blocked_seconds` and the mark up to date, and warns once for each hang."""

    def __init__(self, handle: NodeHandle, loop: EventLoop, node_id: NodeId, now: float) -> None:
        self._handle = handle
        self._loop = loop
        self._mark = _mark_of(node_id)
        patience = min(handle.settings.config.busy_timeout or PATIENCE, PATIENCE)
        self._interval = max(patience / CHECKS, MIN_INTERVAL)
        self._due = now + self._interval
        self._unanswered: list[None] = []
        self._checks = 0
        """The checks that the loop has missed in a row."""

    def step(self, now: float, submit: Callable[[Operation], None]) -> float:
        """Check the loop if that is due, and return the next deadline."""
        has_answered = not self._unanswered  # read only once, because the loop may resume at any moment
        if has_answered:
            if self._is_blocked:
                self._handle.status.blocked_seconds = 0.0
                submit(Operation(Leave(_MARK_GROUP, self._mark, own=True)))
            self._checks = 0
        if now >= self._due:
            self._due = now + self._interval
            if has_answered:
                self._unanswered.append(None)
                self._loop.call_soon(self._unanswered.clear)
            else:
                self._count_missed_check(submit)
        return now + RECOVERY_INTERVAL if self._is_blocked else self._due + SLACK * self._interval

    @property
    def _is_blocked(self) -> bool:
        return self._checks >= CHECKS

    def _count_missed_check(self, submit: Callable[[Operation], None]) -> None:
        self._checks += 1
        if self._is_blocked:
            self._handle.status.blocked_seconds = self._checks * self._interval
        if self._checks == CHECKS:
            submit(Operation(Join(_MARK_GROUP, self._mark, encode_capabilities(None), create=True)))
            self._warn()

    def _warn(self) -> None:
        settings = self._handle.settings
        logger.warning(
            "coordinator %(coordinator)r: its event loop has been blocked for %(seconds)g s at "
            "%(stack)s. Move blocking calls to a thread. Callers prefer other members meanwhile, but it "
            "keeps its members and jobs "
            + (
                "indefinitely; to hand them over, set lease= and call renew_lease() from that loop"
                if settings.lease is None
                else "while its lease is renewed"
            ),
            coordinator=settings.name,
            seconds=self._handle.status.blocked_seconds,
            stack=describe_frames(self._loop.read_stack()),
        )
