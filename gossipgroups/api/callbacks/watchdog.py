"""Warns about callbacks that hold up later events, or outlast a stop."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import dropwhile
from math import inf
from types import FrameType

from gossipgroups.api.callbacks.watches import MemberEvent, Watch
from gossipgroups.process.logs import logger
from gossipgroups.process.stacks import describe_frames, stack_reader

PATIENCE = 10.0
"""Seconds for which events may go unhandled before a warning."""


@dataclass(eq=False, repr=False, slots=True)
class PlainCall:
    """A call of a callback in the thread that creates this object, which other threads can inspect."""

    watch: Watch
    event: MemberEvent
    _read_stack: Callable[[], list[FrameType]] = field(default_factory=stack_reader)
    _warn_at: float | None = None

    def run(self) -> object:
        """Call the callback."""
        return self.watch.callback(self.event)

    def frames(self) -> list[FrameType]:
        """Return the frames of the running callback."""
        return list(dropwhile(lambda frame: frame.f_code is not self.run.__code__, self._read_stack()))[1:]

    def note_blocking(self, now: float) -> None:
        """Record that later events are waiting, and warn once if that lasts."""
        if self._warn_at is None:
            self._warn_at = now + PATIENCE
        elif now >= self._warn_at:
            self._warn_at = inf
            warn_of_stuck_callback(self.watch, self.event, self.frames())


def warn_of_stuck_callback(watch: Watch, event: MemberEvent, frames: Iterable[FrameType]) -> None:
    """Report a call that has held up later events for `PATIENCE`."""
    logger.warning(
        "callback %(callback)s has held up later events for %(seconds)g s: its call for member %(member_id)r "
        "of group %(group_id)r waits at %(stack)s; add a timeout, or move that work to a task or thread",
        callback=watch.name,
        seconds=PATIENCE,
        member_id=event.member_id,
        group_id=event.group_id,
        stack=describe_frames(frames),
    )


def warn_of_unfinished_callback(watch: Watch, frames: Iterable[FrameType]) -> None:
    """Report a call that has outlasted the wait of a stop."""
    logger.warning(
        "callback %(callback)s is still running after its coordinator has stopped: it waits at %(stack)s; "
        "make it return sooner",
        callback=watch.name,
        stack=describe_frames(frames),
    )
