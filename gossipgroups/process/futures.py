"""Thread-safe futures."""

import threading
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from types import TracebackType
from typing import Any

import trio

from gossipgroups.errors import shortened
from gossipgroups.introspection import name_of
from gossipgroups.process.green_threads import new_signal
from gossipgroups.process.logs import logger, report_error
from gossipgroups.process.loop import call_in


class Future[T]:
    """A future that any thread may complete, wait for or poll.

    Unlike `concurrent.futures.Future`, it never holds a lock while Python code runs. Otherwise a signal
    handler could interrupt the lock's holder and then wait for the gossip loop, causing a deadlock.
    """

    __slots__ = ("_callbacks", "_outcomes")

    def __init__(self) -> None:
        self._outcomes: list[tuple[Any, BaseException | None, TracebackType | None]] = []
        """Results or errors. The first one appended wins."""
        self._callbacks: OrderedDict[Callable[[], object], None] = OrderedDict()

    def set_result(self, value: T) -> None:
        """Set the result, unless the future is done."""
        self._complete(value, None)

    def set_exception(self, error: BaseException) -> None:
        """Set an error, unless the future is done."""
        self._complete(None, error)

    def done(self) -> bool:
        """Return whether there is a result or an error."""
        return bool(self._outcomes)

    @property
    def error(self) -> BaseException | None:
        """The exception, if the future has failed."""
        if not self._outcomes:
            return None
        _, error, _ = self._outcomes[0]
        return error

    def describe(self) -> str:
        """Return the state, for the `repr` of a public object."""
        if not self._outcomes:
            return "pending"
        value, error, _ = self._outcomes[0]
        return f"result={shortened(value)}" if error is None else f"error={shortened(error)}"

    def call_when_done(self, callback: Callable[[], object]) -> None:
        """Call `callback` in the thread that completes the future, or immediately if it is already done."""
        self._callbacks[callback] = None
        if self._outcomes:
            self._run_callbacks()

    def remove_callback(self, callback: Callable[[], object]) -> None:
        """Remove the callback of an abandoned wait, so that polling a long-lived future leaks nothing."""
        self._callbacks.pop(callback, None)

    def result(self, timeout: float | None = None) -> T:
        """Wait up to `timeout` seconds for the result. Raises the future's exception or `TimeoutError`."""
        if not self._outcomes:
            wake, wait = new_signal()
            self.call_when_done(wake)
            try:
                wait(None if timeout is None or timeout >= threading.TIMEOUT_MAX else max(0.0, timeout))
            finally:
                self.remove_callback(wake)
            if not self._outcomes:
                raise TimeoutError
        value, error, traceback = self._outcomes[0]
        if error is not None:
            raise error.with_traceback(traceback)  # or each waiter would add its frames for the next
        result: T = value
        return result

    def _complete(self, value: Any, error: BaseException | None) -> None:
        if not self._outcomes:  # a future that signals changes may be set again and again
            self._outcomes.append((value, error, None if error is None else error.__traceback__))
        self._run_callbacks()

    def _run_callbacks(self) -> None:
        while self._callbacks:
            try:
                callback, _ = self._callbacks.popitem(last=False)  # may race with another thread
            except KeyError:
                return
            try:
                callback()
            except Exception as error:
                report_error(error)
                logger.exception("completion callback %(callback)s failed", callback=name_of(callback))


async def wait_for[T](future: Future[T]) -> T:
    """Wait for a future in a trio task. Cancelling the wait does not cancel the future."""
    token = trio.lowlevel.current_trio_token()
    done = trio.Event()
    wake = partial(call_in, token, done.set)
    future.call_when_done(wake)
    try:
        await done.wait()
    finally:
        future.remove_callback(wake)
    return future.result()
