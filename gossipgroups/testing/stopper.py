"""Stops a simulated process at SIGTERM by the same steps as a real one."""

import signal
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from functools import partial
from math import inf
from typing import Any, Protocol

import trio

from gossipgroups.api.exit import Wait
from gossipgroups.api.interruption import Unwind
from gossipgroups.api.stop_steps import Stop, Stopper
from gossipgroups.process.futures import wait_for

overrun_hook: ContextVar[Callable[[float], object] | None] = ContextVar("gossipgroups.overrun", default=None)
"""Is told the seconds after which a stop has cut the program's cleanup short."""


class Stoppable(Protocol):
    """The methods of `Process` that a stop uses."""

    def is_main_thread(self) -> bool: ...  # noqa: D102
    def handler_of(self, number: int) -> object: ...  # noqa: D102
    def set_signal_handler(self, number: int, handler: Any) -> Any: ...  # noqa: D102
    def start_daemon(self, function: Callable[[], Any]) -> None: ...  # noqa: D102
    def interrupt(self, blocks: list[Callable[[], object]], unwind: Unwind) -> None: ...  # noqa: D102
    def kill(self) -> None: ...  # noqa: D102


class SimulatedStopper(Stopper):
    """The handler that a coordinator installs in a simulated process."""

    def __init__(self, process: Stoppable) -> None:
        super().__init__()
        self._process = process
        self.has_begun = False
        """Whether a signal has ever begun a stop."""

    def is_main_thread(self) -> bool:  # noqa: D102
        return self._process.is_main_thread()

    def expect_cancellation(self, stop: Stop) -> None:
        """Do nothing, because the process takes any cancellation during a stop for a clean exit."""

    def _handler(self) -> object:
        return self._process.handler_of(signal.SIGTERM)

    def _install(self) -> None:
        if self._handler() == signal.SIG_DFL:
            self._process.set_signal_handler(signal.SIGTERM, self)

    def _uninstall(self) -> None:
        if self._handler() is self:
            self._process.set_signal_handler(signal.SIGTERM, int(signal.SIG_DFL))

    def _run(self, steps: Iterator[Wait]) -> None:
        async def take_steps() -> None:
            for future, seconds in steps:
                with trio.move_on_after(inf if seconds is None else seconds):
                    await wait_for(future)

        self.has_begun = True
        self._process.start_daemon(take_steps)

    def _interrupt(self, stop: Stop) -> None:
        blocks = [holder.cancel for holder in self._holders if holder.cancel is not None]
        self._process.interrupt(blocks, partial(self.unwind, stop))

    def _report_overrun(self, seconds: float) -> None:
        super()._report_overrun(seconds)
        if (hook := overrun_hook.get()) is not None:
            hook(seconds)

    def _kill(self) -> None:
        self._process.kill()
