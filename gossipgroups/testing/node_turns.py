"""Runs a node's turns from the simulated network's timers and deliveries, as the gossip thread's loop does.

A switch to the node's task would cost as much as the turn. That task still runs a turn that is due at once,
so that other tasks get their share and `VirtualTime` notices polling, and it waits for the end of a pause.
"""

from collections.abc import Callable
from math import inf

import trio

from gossipgroups.testing.scheduler import is_suspended
from gossipgroups.testing.threads.turns import here
from gossipgroups.transport.turns import Turns


class SimulatedTurns(Turns):
    """Schedules one node's turns. Its task waits among the socket's `readers`, and `call_at` sets a timer."""

    def __init__(
        self,
        readers: trio.lowlevel.ParkingLot,
        call_at: Callable[[float, Callable[[], None]], None],
        turn: Callable[[], float],
    ) -> None:
        super().__init__(readers.park, turn)
        self._readers, self._call_at = readers, call_at
        self._task: trio.lowlevel.Task
        self._queued = inf
        """The time of the earliest timer. Timers cannot be cancelled, so later ones are stale."""

    async def wait(self) -> None:  # noqa: D102
        self._task = trio.lowlevel.current_task()
        while not self.ended.is_set():
            if self.due <= trio.current_time():
                await trio.lowlevel.checkpoint()
            else:
                await self._readable()
            self.run_guarded()

    def reschedule(self) -> None:  # noqa: D102
        if self.due <= trio.current_time():
            self._readers.unpark_all()
        elif self.due < self._queued:
            self._queued = self.due
            self._call_at(self.due, self._on_timer)

    def end(self, error: BaseException | None = None) -> None:  # noqa: D102
        super().end(error)
        self._readers.unpark_all()

    def run_directly(self) -> None:
        """Run a turn as if it were a step of the node's task, unless that task must run it."""
        if not self._readers or is_suspended(self._task):
            self._readers.unpark_all()
            return
        try:
            self._task.context.run(self.run_once)
        except BaseException as error:  # even a test's timeout would otherwise be an internal error of trio
            self.end(error)
        if here.run is not None and here.run.real_threads.is_installed:
            here.run.real_threads.after_task_step(self._task)  # the turn may have woken a program's thread

    def _on_timer(self) -> None:
        if self._queued <= (now := trio.current_time()):
            self._queued = inf
            if self.due <= now:
                self.run_directly()
            else:
                self.reschedule()
