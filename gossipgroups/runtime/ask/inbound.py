"""A request on its way through a handler, shared by the gossip loop and the application's thread.

There is no lock. Each side first records its intention and then reads the other's, so at least one of them
notices a race between the start of a handler and its cancellation, or the handover of its shard.
"""

import threading
from collections.abc import Callable, Hashable
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from gossipgroups.process.futures import Future
from gossipgroups.protocol.messaging.answerer import Incoming
from gossipgroups.protocol.wire.messages import BUSY, GONE
from gossipgroups.replies import Target
from gossipgroups.runtime.ask.routing import NOT_OWNER, STOPPING, Envelope, Origin

Result = tuple[int, bytes]
"""The status and the value of an `Answer`."""


class Topic(NamedTuple):
    """Identifies a handler."""

    group: str
    name: str
    is_routed: bool


class Registration(NamedTuple):
    """The arguments of `answer` or `answer_owner`."""

    function: Callable[..., object]
    concurrency: int | None
    needs_state: bool = False
    hosted: tuple[str, str] | None = None
    """The topic and the member, if the handler's `Topic.name` is their digest."""
    has_ended: Callable[[], bool] | None = None
    """For the handler of a `membership` block, whether its member is gone."""

    def waits_for_state(self, accepted: InboundRequest) -> bool:
        """Return whether a request must stay in the queue until its run has shared its state."""
        return self.needs_state and accepted.hold is not None and accepted.hold.is_loading


class Hold(Protocol):
    """Keeps a shard on this member while the handler of a routed request runs."""

    target: Target

    @property
    def is_loading(self) -> bool:
        """Whether the run has not shared its state yet, but still may."""

    def add_state(self) -> bool:
        """Add the run's state to `target`. Returns false if there is none."""

    def begin(self, accepted: InboundRequest, now: float) -> bool:
        """Return whether the handler may start. Called in its thread."""

    def origin(self, accepted: InboundRequest) -> Origin:
        """Return the origin of the requests that the handler sends now."""

    def end(self, accepted: InboundRequest) -> None:
        """Let the shard move."""

    def abort(self) -> None:
        """Cancel the shard's job, which may be waiting for the handler."""


@dataclass(eq=False, slots=True)
class InboundRequest:
    """A request for a handler. A routed one has an envelope, and gets a hold on its shard."""

    request: Incoming
    topic: Topic
    envelope: Envelope | None
    refuse_at: float
    """When to give up waiting for a slot."""
    overdue_at: float
    """From then on, its handler keeps neither a slot nor a shard from others."""
    clock: Callable[[], float]
    hold: Hold | None = None
    thread: int | None = None
    """The handler's thread, once it may have started."""
    is_late: bool = False
    """Whether its handler started during the handover of its shard."""
    cancelled: Future[None] = field(default_factory=Future)
    hosted: tuple[str, str] | None = None
    """As in its handler's `Registration`."""

    @property
    def names(self) -> tuple[str, str | None]:
        """The topic as the application knows it, and the member if it is hosted."""
        return self.hosted or (self.topic.name, None)

    @property
    def log_name(self) -> str:
        """The part of a log message that names the handler."""
        member = " of member %(member_id)r" if self.hosted else ""
        return f"the handler for %(topic)r{member} in group %(group_id)r"

    @property
    def refusal_at_stop(self) -> Result:
        """The reply of a stopping member that has not run the handler. An owner's asker then tries again."""
        return BUSY if self.topic.is_routed else GONE, STOPPING

    @property
    def parts(self) -> tuple[Hashable, ...]:
        """Identifies the shard of a routed request, and its key."""
        if self.hold is None:
            return ()
        target = self.hold.target
        return (target.key, target.shard), (target.key, target.shard, target.shard_key)

    def start(self) -> Result | None:
        """Return a refusal, or `None` if the handler must be called now. Its shard then waits for it."""
        self.thread, now = threading.get_ident(), self.clock()
        if self.cancelled.done():
            return self.refusal_at_stop
        if now >= self.request.expires_at:  # serving it would make a backlog permanent
            return BUSY, b""
        if self.hold is not None and not self.hold.begin(self, now):
            return BUSY, NOT_OWNER
        return None

    def cancel(self) -> None:
        """Cancel the handler if it is async or has not started."""
        self.cancelled.set_result(None)


current_request: ContextVar[InboundRequest | None] = ContextVar("gossipgroups.request", default=None)
"""The request whose handler is the caller, or has started the calling task."""


def origin_of(request: InboundRequest | None) -> Origin:
    """Return the origin of a routed request that is sent from within this one."""
    return Origin.APPLICATION if request is None or request.hold is None else request.hold.origin(request)
