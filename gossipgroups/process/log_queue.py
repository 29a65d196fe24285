"""Hands the gossip thread's log records to another thread, because the application's handlers may block."""

import traceback
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import trio

from gossipgroups.process.futures import Future, wait_for
from gossipgroups.process.logs import deferred_logging, logger

MAX_RECORDS = 10_000
"""Capacity of the queue. Further records are dropped and counted."""
FLUSH_TIMEOUT = 1.0
"""Seconds for which a stop waits for the handlers."""


class LogQueue:
    """A bounded queue of log records. It takes no lock, so that nothing can make `put` wait."""

    def __init__(self) -> None:
        self.dropped = 0
        self._reported = 0
        self._calls: deque[Callable[[], object]] = deque()
        self._producers: set[object] = set()
        self._changed: Future[None] = Future()
        self._writers: dict[None, object] = {}
        """Holds a token of the one thread that may write. `setdefault` elects it atomically."""

    def open(self, producer: object) -> None:
        """Keep `write` running until `close` is called for this producer."""
        self._producers.add(producer)

    def close(self, producer: object) -> None:
        """Let `write` return once the queue is empty, unless there is another producer."""
        self._producers.discard(producer)
        self._changed.set_result(None)

    def put(self, emit: Callable[[], object]) -> None:
        """Queue a function that emits a record, or count it as dropped."""
        if len(self._calls) < MAX_RECORDS:
            self._calls.append(emit)
            self._changed.set_result(None)
        else:
            self.dropped += 1

    async def flush(self) -> None:
        """Wait until the queued records are written, for up to `FLUSH_TIMEOUT`."""
        if self._calls and deferred_logging.get() is not None:
            written: Future[None] = Future()
            self.put(partial(written.set_result, None))
            with trio.move_on_after(FLUSH_TIMEOUT, shield=True):
                await wait_for(written)

    def write(self) -> None:
        """Run the handlers in this thread. Returns at once if another thread does, even if it is blocked."""
        token = object()
        # Check again after resigning, because a new producer's thread may have found this one still elected.
        while (self._producers or self._calls) and self._writers.setdefault(None, token) is token:
            try:
                self._write_until_closed()
            finally:
                self._writers.clear()

    def _write_until_closed(self) -> None:
        while True:
            self._changed = Future()
            while self._calls:
                _call(self._calls[0])  # it stays queued meanwhile, so that `flush` waits for it
                self._calls.popleft()
                if self.dropped > self._reported and len(self._calls) < MAX_RECORDS // 2:
                    _call(self._report_drops)
            if not self._producers:
                return
            self._changed.result()

    def _report_drops(self) -> None:
        total = self.dropped
        count, self._reported = total - self._reported, total
        logger.warning(
            "%(count)d log record(s) were dropped because a log handler is blocked or too slow; check where "
            "the log is written",
            count=count,
        )


def _call(emit: Callable[[], object]) -> None:
    try:
        emit()
    except BaseException:  # a broken filter, or a handler that calls `sys.exit`, must lose only its record
        with suppress(Exception):
            traceback.print_exc()


_queue = LogQueue()


def current() -> LogQueue:
    """Return this process's queue."""
    return _queue


def reset() -> None:
    """Forget the parent's records and threads after a fork."""
    global _queue  # noqa: PLW0603
    _queue = LogQueue()
