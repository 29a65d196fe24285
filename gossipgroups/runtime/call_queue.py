"""Carries the application's calls to the gossip loop, in order."""

from collections import deque
from collections.abc import Callable

from gossipgroups.errors import CoordinatorClosed
from gossipgroups.runtime.calls import Call, Drain, Exiting, GetSightings, JobCall, Operation


class CallQueue:
    """Any thread puts calls, and the gossip loop takes them. Once it is closed, they fail instead of hanging.

    It is lock-free, because a signal handler may interrupt any line here and then wait for the gossip loop.
    """

    __slots__ = ("_calls", "_is_lingering", "_wake_runner", "has_drain", "is_closed", "last_operation")

    def __init__(self) -> None:
        self.is_closed = False
        self.has_drain = False
        """Whether a `Drain` has ever been queued."""
        self.last_operation: Operation | None = None
        self._calls: deque[Call] = deque()
        self._wake_runner: Callable[[], None] | None = None
        self._is_lingering = False

    @property
    def was_opened(self) -> bool:
        """Whether the node has ever taken calls."""
        return self._wake_runner is not None

    def put(self, call: Call) -> None:
        """Queue a call, and wake the runner. Raises `trio.RunFinishedError` if its loop has exited."""
        if self._is_lingering and not isinstance(call, JobCall | Exiting | GetSightings):
            call.fail(stopped_error())
            return
        if isinstance(call, Operation):
            self.last_operation = call
        elif isinstance(call, Drain):
            self.has_drain = True
        self._calls.append(call)
        # Checked after the append, so that a concurrent `end` cannot miss the call.
        if self.is_closed and not self._is_lingering:
            self._fail_all(stopped_error())
        elif self._wake_runner is not None:  # otherwise the runner drains the queue when it starts
            self._wake_runner()

    def open(self, wake_runner: Callable[[], None]) -> None:
        """Start passing calls on. `wake_runner` notifies the runner of new ones, from any thread."""
        self._wake_runner = wake_runner

    def take(self, limit: int | None = None) -> list[Call]:
        """Dequeue pending calls in order, up to `limit` if given."""
        calls: list[Call] = []
        while self._calls and len(calls) != limit:
            try:
                calls.append(self._calls.popleft())
            except IndexError:  # another thread is failing the calls of a closed node
                break
        return calls

    def close(self) -> None:
        """Make every further call fail."""
        self.is_closed = True

    def linger(self) -> None:
        """Close for the application. The node still takes the calls of its jobs and of the local socket."""
        self._is_lingering = True  # first, or a concurrent `put` would discard the end of a run
        self.close()

    def end(self, error: BaseException | None) -> None:
        """Close for everybody, and fail the calls that wait."""
        self.close()
        self._is_lingering = False
        # If the node never opened, `error` is why the calls fail. Otherwise they just came too late.
        self._fail_all(stopped_error() if error is None or self.was_opened else error)

    def _fail_all(self, error: BaseException) -> None:
        for call in self.take():
            call.fail(error)


def stopped_error() -> CoordinatorClosed:
    """Return the error of a call that comes after the stop."""
    return CoordinatorClosed("the coordinator has stopped; start a new one")
