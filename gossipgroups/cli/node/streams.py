"""The standard streams of `gossipgroups node`, which must never block the node or its exit.

Each stream has a daemon thread from startup, because a thread limit may rule out starting one later. The
threads use descriptors: one that is blocked inside `sys.stdout` would hold a lock that exit needs.
"""

import atexit
import errno
import io
import logging
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from select import select

import trio

from gossipgroups.process import thread
from gossipgroups.process.logs import logger

MAX_WRITES = 65_536
"""Capacity of an output queue."""
FLUSH_TIMEOUT = 1.0
"""Seconds to wait at exit for a queue to drain."""
RETRY_INTERVAL = 1.0
"""Seconds between attempts to write to a full disk."""
READ_BYTES = 65_536
STDIN, STDOUT, STDERR = 0, 1, 2


class Output(io.TextIOBase):
    """A text stream that any thread can write to without blocking.

    Text waits in a queue while the reader is slow or writes fail. When the queue is full, lines are dropped,
    and `describe_lost(count)` later takes their place. `on_broken` is called if the reader goes away.
    """

    def __init__(
        self,
        descriptor: int,
        describe_lost: Callable[[int], str],
        on_broken: Callable[[], object] = lambda: None,
        encoding: str = "utf-8",
    ) -> None:
        self.is_broken: bool = False
        self.unwritten_count: int = 0
        """Lines that are neither written nor reported as lost."""
        self._descriptor = descriptor
        self._describe_lost = describe_lost
        self._on_broken = on_broken
        self._encoding = encoding
        self._queue: list[bytes] = []
        self._lost_count = 0
        self._is_writing = False
        self._changed = threading.Condition()
        thread.start(threading.Thread(target=self._run, name="gossipgroups-output", daemon=True))

    def write(self, text: str) -> int:
        """Add text to the queue, or drop it if that is full."""
        data = text.encode(self._encoding, "backslashreplace")
        with self._changed:
            self.unwritten_count += data.count(b"\n")
            if len(self._queue) < MAX_WRITES:
                self._queue.append(data)
            else:
                self._lost_count += data.count(b"\n")
            self._changed.notify_all()
        return len(text)

    def drain(self, timeout: float) -> bool:
        """Wait up to `timeout` seconds until nothing more can be written, and return whether that is so."""
        with self._changed:
            return self._changed.wait_for(
                lambda: self.is_broken or not (self._queue or self._is_writing), timeout
            )

    def _run(self) -> None:
        while not self.is_broken:
            with self._changed:
                self._changed.wait_for(lambda: self._queue)
                queue, self._queue, self._is_writing = self._queue, [], True
                lost_count, self._lost_count = self._lost_count, 0
            data = b"".join(queue)
            notice = self._describe_lost(lost_count).encode(self._encoding) if lost_count else b""
            is_written = self._write_all(data + notice)
            with self._changed:
                self.is_broken, self._is_writing = not is_written, False
                self.unwritten_count -= data.count(b"\n") + lost_count
                self._changed.notify_all()
        self._on_broken()

    def _write_all(self, data: bytes) -> bool:
        """Write `data`, however long that takes. Return false if the reader has gone."""
        has_warned = False
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:
                select([], [self._descriptor], [])
            except OSError as error:
                # Windows reports a broken pipe as EINVAL.
                if isinstance(error, ConnectionError) or error.errno == errno.EINVAL:
                    return False
                if not has_warned and self._descriptor != STDERR:
                    has_warned = True
                    logger.warning("cannot write events: %(error)s; retrying", error=error.strerror)
                time.sleep(RETRY_INTERVAL)
        return True


def queue_standard_error() -> None:
    """Pass logs, tracebacks and the final error message through an `Output` for the rest of the process."""
    direct = sys.__stderr__
    if direct is None or direct is not sys.stderr:  # closed, or captured by the calling program
        return
    sys.stderr = queued = Output(
        STDERR, "WARNING: {} lines of standard error were lost\n".format, encoding=direct.encoding
    )
    for handler in logging.getLogger().handlers:
        if isinstance(handler, logging.StreamHandler) and handler.stream is direct:
            handler.setStream(queued)
    atexit.register(queued.drain, FLUSH_TIMEOUT)


class Input:
    """Reads standard input on demand, for the current trio run."""

    def __init__(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        self._wanted = threading.Semaphore(0)
        self._send, self._receive = trio.open_memory_channel[bytes | OSError](1)
        thread.start(threading.Thread(target=self._run, name="gossipgroups-input", daemon=True))

    async def read(self) -> bytes:
        """Return some bytes, or none at end of input. Raises `OSError`. Cancellation is final."""
        self._wanted.release()
        if isinstance(received := await self._receive.receive(), OSError):
            raise received
        return received

    def _run(self) -> None:
        with suppress(trio.RunFinishedError):
            while self._wanted.acquire():
                self._token.run_sync_soon(self._send.send_nowait, _read())


def _read() -> bytes | OSError:
    while True:
        try:
            return os.read(STDIN, READ_BYTES)
        except BlockingIOError:
            select([STDIN], [], [])
        except OSError as error:
            return b"" if error.errno == errno.EIO else error  # EIO: the terminal has closed
