"""Converts results and errors to their tooz equivalents.

An operation's error is raised by `.get()`, as a tooz exception chained to the original one.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import tooz
from tooz import coordination

from gossipgroups.api.blocking import BlockingCoordinator, Request
from gossipgroups.errors import (
    GossipError,
    GroupAlreadyExists,
    GroupNotCreated,
    GroupNotEmpty,
    MemberAlreadyJoined,
    MemberNotJoined,
    SeedsUnreachable,
    describe_unreachable,
)
from gossipgroups.process.logs import logger
from gossipgroups.protocol.groups.rules import Settle
from gossipgroups.protocol.ids import check_name, encode_name
from gossipgroups.runtime.calls import Operation

CONVERGENCE_SECONDS = 1.0
"""Maximum wait for convergence in `run_watchers` and elections. Slower changes are left to a later call."""


if TYPE_CHECKING:
    _AsyncResult = coordination.CoordAsyncResult
else:

    class _AsyncResult[T](coordination.CoordAsyncResult):
        """Generic subclass of CoordAsyncResult, which is not subscriptable in older versions of tooz."""


ERRORS: dict[type[BaseException], Callable[[Any], tooz.ToozError]] = {
    GroupAlreadyExists: lambda error: coordination.GroupAlreadyExist(encode_name(error.group_id)),
    GroupNotCreated: lambda error: coordination.GroupNotCreated(encode_name(error.group_id)),
    GroupNotEmpty: lambda error: coordination.GroupNotEmpty(encode_name(error.group_id)),
    MemberAlreadyJoined: lambda error: coordination.MemberAlreadyExist(*_member(error)),
    MemberNotJoined: lambda error: coordination.MemberNotJoined(*_member(error)),
    SeedsUnreachable: lambda error: coordination.ToozConnectionError(
        describe_unreachable(
            error,
            silence=f"no answer within {error.seconds:g} s from any of {', '.join(error.seeds)}",
            advice="check that a seed (gossipgroups node) is running with the same cluster name and keys and "
            "that UDP is not blocked, or set start_alone to start anyway",
        )
    ),
    TimeoutError: lambda _: coordination.OperationTimedOut("timed out; the operation is still in progress"),
    OSError: lambda error: coordination.ToozConnectionError(str(error)),
    GossipError: lambda error: tooz.ToozError(str(error)),
}
"""Converters to tooz errors, by exception class. The first match wins."""


@contextmanager
def translated() -> Iterator[None]:
    """Convert exceptions raised in the block to tooz errors."""
    try:
        yield
    except tuple(ERRORS) as error:
        convert = next(converter for kind, converter in ERRORS.items() if isinstance(error, kind))
        raise convert(error) from error


def group_name(group_id: bytes | str) -> bytes:
    """Return a group id as bytes, which tooz uses to look up its hooks. Raises `tooz.ToozError`."""
    with translated():
        return encode_name(check_name("group id", group_id))


def convergence_deadline(timeout: float | None = None) -> float:
    """Return the monotonic time min(`timeout`, `CONVERGENCE_SECONDS`) from now."""
    return time.monotonic() + (CONVERGENCE_SECONDS if timeout is None else min(timeout, CONVERGENCE_SECONDS))


def settle_unreported(coordinator: BlockingCoordinator, group_id: str | bytes) -> Request[bool]:
    """Like `settle`, but skip changes that have already missed their deadline.

    Otherwise, one live peer that never converges would delay every `run_watchers` call and election.
    """
    operation = Operation(Settle(check_name("group id", group_id), reopen=False))
    return Request(coordinator._handle.send(operation).converged)


def seconds_until(moment: float) -> float:
    """Return the seconds until a moment on the monotonic clock, or 0 if it has passed."""
    return max(0.0, moment - time.monotonic())


class Result[T](_AsyncResult[T]):
    """Adapts a `Request` to tooz, applying `convert` to its value."""

    def __init__[V](self, request: Request[V], convert: Callable[[V], T]) -> None:
        self._request = request
        self._convert = convert

    def get(self, timeout: float | None = None) -> T:
        """Wait for the result. Raises the error of the operation, or `OperationTimedOut` after `timeout`."""
        with translated():
            return self._convert(self._request.get(timeout))

    def done(self) -> bool:
        """Return whether `get` would return immediately."""
        return self._request.done()


def operation_result(request: Request[bool]) -> Result[None]:
    """Wrap an operation in a tooz result whose `get` returns `None`, and warns if convergence is late."""

    def convert(converged: bool) -> None:
        if not converged:
            logger.warning("operation applied locally but did not converge in time; it is still propagating")

    return Result(request, convert)


def _member(error: MemberAlreadyJoined | MemberNotJoined) -> tuple[bytes, bytes]:
    return encode_name(error.group_id), encode_name(error.member_id)
