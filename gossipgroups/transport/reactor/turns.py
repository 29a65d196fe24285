"""Decides when a node takes its turns: when its socket has datagrams, and when its next deadline has come.

An error in a turn ends that node, and no other.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

import trio

from gossipgroups.transport.udp.interface import Datagrams

SLACK = 0.1
"""Share of a probe period by which nodes of one thread may wake up late, in order to wake up together. To
wake up costs as much time as a turn."""


class Turns:
    """The turns of one node, taken in a trio task.

    `turn` takes one. It returns when the next one is due, on trio's clock, or infinity for never.
    """

    def __init__(self, datagrams: Datagrams, turn: Callable[[], float]) -> None:
        self.due: float = inf
        self.ended: trio.Event = trio.Event()
        self._datagrams = datagrams
        self._turn = turn
        self._sleep = trio.CancelScope()
        self._defect: Exception | None = None

    @property
    def slack(self) -> float:
        """Seconds by which a turn may be late, so that nodes of one thread wake up together."""
        return 0.0

    @property
    def lag(self) -> float:
        """Seconds that a datagram may wait until another node of this thread reads it."""
        return 0.0

    async def run(self) -> None:
        """Take turns until `end`, the first at once. Raises the error of a turn."""
        self.take()
        await self.wait()
        if self._defect is not None:
            raise self._defect

    async def wait(self) -> None:
        """Take the turns after the first."""
        while not self.ended.is_set():
            # One scope for many turns: to move its deadline costs less than to make a new one each time.
            with trio.CancelScope(deadline=self.due) as self._sleep:
                while not self.ended.is_set():
                    await self._datagrams.readable()
                    self.take()
            if self._sleep.cancelled_caught:
                self.take()

    def take(self) -> None:
        """Take a turn. An error ends the turns."""
        if self.ended.is_set():
            return
        try:
            self.act()
        except Exception as error:
            self.end(error)

    def act(self) -> None:
        """Take a turn, also if none is due. Raises its error."""
        self.due = self._turn()
        self.moved()

    def ask(self, now: float) -> None:
        """Let the node take a turn soon. It takes one turn for all calls of the same moment."""
        self.due = now
        self.moved()

    def moved(self) -> None:
        """Tell the loop or task that `due` has changed."""
        if self.due != self._sleep.deadline:
            self._sleep.deadline = self.due

    def end(self, defect: Exception | None = None) -> None:
        """Take no more turns. `run` then raises the `defect`, if there is one."""
        self._defect = self._defect or defect
        self.ended.set()
        self._sleep.cancel()
