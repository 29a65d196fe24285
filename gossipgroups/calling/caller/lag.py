"""Measures how late the caller's event loop runs, so that its own delay counts against no member.

A time limit keeps running while the loop is busy. Each step of a call needs several turns of the loop, so a
connection to a healthy member times out after 2 s if each turn takes 0.3 s. A timeout's own lateness does not
show that, because the loop may have been blocked earlier in the wait.

The caller's *delay* in a wait is the duration of its slowest recent run of as many turns as the step can
need. More turns add nothing, so a member that stays silent for long enough is blamed however busy the caller
is. So is one that stays silent while another keeps answering, which `Health.record_delay` decides.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from typing import NamedTuple

import trio

from gossipgroups.calling.loops import current_clock, in_trio

INTERVAL = 0.1
"""Seconds between samples while the loop keeps up."""
SLOW_TURN = 0.01
"""Seconds. After a sample that is later than this, the next two are due in the very next turns."""
TURNS_OF_STEP = 12
"""Enough to connect, for a TLS handshake, or for a request and its reply. httpx needs up to 7 for each."""
TURNS_OF_CONNECT = 7
"""What httpx needs to connect, without any margin."""
TURNS_OF_READ = 4
"""Enough for a single read or write, and for the delivery of its timeout."""
MIN_DELAY = 0.05
"""Seconds. A shorter delay explains no failure, because any loop has such delays."""
GIL_PROBES, GIL_PROBE_TIME = 3, 0.001
"""A thread gives up the GIL this often, for this many seconds, to learn whether others hold it for long."""
RECENT = 1.0
"""Seconds for which a stall counts however many turns follow it, because the network needs time too."""


class _Sample(NamedTuple):
    taken_at: float
    lateness: float


class LoopLag:
    """Samples the running event loop, but only while anything waits for a member."""

    def __init__(self) -> None:
        self.clock: Callable[[], float] = current_clock()
        self._waits: set[object] = set()
        self._samples: deque[_Sample] = deque(maxlen=round(RECENT / SLOW_TURN))
        self._due: float | None = None
        """The time of the next sample, unless sampling has stopped."""

    def begin_wait(self, wait: object) -> None:
        """Sample the loop until `end_wait`."""
        self._waits.add(wait)
        if self._due is not None:
            return
        self._due = self.clock()
        if in_trio():
            # By its context, a simulation pauses the task together with the caller.
            with suppress(RuntimeError):  # the run is ending
                trio.lowlevel.spawn_system_task(self._sample_in_trio, context=copy_context())
        else:
            asyncio.get_running_loop().call_soon(self._sample_in_asyncio)

    def end_wait(self, wait: object) -> None:
        """Undo `begin_wait`. A finaliser may call this in any thread, and repeating it does nothing."""
        self._waits.discard(wait)

    def delay_since(self, start: float, turns: int = TURNS_OF_STEP) -> float:
        """Return the seconds by which the loop may have delayed a step that needs this many turns."""
        now = self.clock()
        samples = [*self._samples, _Sample(now, self._lateness(now))]
        recent = [sample for sample in samples[:-turns] if sample.taken_at > now - RECENT] + samples[-turns:]
        delays = [min(lateness, taken_at - start) for taken_at, lateness in recent if taken_at > start]
        # The largest samples alone would overstate it in trio, where one covers up to two turns, or none.
        return max((sum(delays[first : first + turns]) for first in range(len(delays))), default=0.0)

    def _lateness(self, now: float) -> float:
        return 0.0 if self._due is None else max(0.0, now - self._due)

    def _sample(self) -> None:
        """Record a sample, and set the time of the next, if any."""
        now = self.clock()
        lateness = self._lateness(now)
        # trio shuffles its tasks, so one sample may directly follow another although every turn is slow.
        was_slow = bool(self._samples) and self._samples[-1].lateness > SLOW_TURN
        self._samples.append(_Sample(now, lateness))
        if not self._waits:
            self._due = None
        else:
            self._due = now if was_slow or lateness > SLOW_TURN else now + INTERVAL

    def _sample_in_asyncio(self) -> None:
        self._sample()
        if self._due is not None:
            asyncio.get_running_loop().call_at(self._due, self._sample_in_asyncio)

    async def _sample_in_trio(self) -> None:
        while self._due is not None:
            await trio.sleep_until(self._due)
            self._sample()


def lag_of_running_loop(known: LoopLag | None) -> LoopLag:
    """Return `known` if it samples the running loop. A client may outlive the loop of its first call."""
    return known if known is not None and known.clock == current_clock() else LoopLag()


def probe_gil() -> None:
    """Wait for the GIL a few times. A thread's timeout can be punctual by luck, but hardly after this."""
    for _ in range(GIL_PROBES):
        time.sleep(GIL_PROBE_TIME)


def is_mostly_delay(waited: float, delay: float, limit: float | None = None) -> bool:
    """Return whether the caller's delay has left a member less than half of a wait, and of its `limit`."""
    intended = waited if limit is None else min(waited, limit)
    return delay >= MIN_DELAY and waited - delay < intended / 2
