"""A simulated process: one run of a program, with the equivalents of SIGKILL, SIGSTOP and SIGCONT."""

import asyncio
import signal
import threading
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any

import trio

from gossipgroups.api.exit import Exit, current_exit
from gossipgroups.api.interruption import Unwind
from gossipgroups.api.termination import simulated_stopper
from gossipgroups.process.logs import error_hook, warning_hook
from gossipgroups.settings.environment import simulated_member_id
from gossipgroups.testing.scheduler import ForcedCancellation, Suspension
from gossipgroups.testing.stopper import SimulatedStopper
from gossipgroups.testing.threads.program import ThreadedProgram, is_clean_exit
from gossipgroups.testing.threads.python_internals import current_frame
from gossipgroups.testing.threads.turns import clock_offset, here
from gossipgroups.testing.virtual_loop import STOP_GRACE, Killed, VirtualLoop
from gossipgroups.transport.network import current_network, in_asyncio

__tracebackhide__ = True  # pytest shows the program's and the check's frames


class Process:
    """The tasks of one call of `SimulatedNetwork.run`. `loop` runs an asyncio or blocking program."""

    def __init__(
        self,
        network: Any,
        host: str,
        loop: VirtualLoop | ThreadedProgram | None,
        member_id: str,
    ) -> None:
        self.network = network
        """The `SimulatedNetwork`, whose module imports this one."""
        self.host = host
        self.loop = loop
        self.thread = threading.current_thread()
        """That of the trio run."""
        self.has_crashed = False
        self.is_silent = False
        """Whether its machine went down too, so that peers are not notified of the exit."""
        self.at_exit: dict[Callable[[], None], None] = {}
        """Functions to call when it has exited or crashed, as an ordered set."""
        self.signal_handlers: dict[int, Any] = {
            signal.SIGINT: signal.default_int_handler,
            signal.SIGTERM: int(signal.SIG_DFL),
        }
        """What the program has passed to `signal.signal`."""
        if isinstance(loop, ThreadedProgram):
            self.signal_handlers = loop.signal_handlers
        self._stopper = SimulatedStopper(self)
        self._main = trio.CancelScope()
        """A shield while a stop goes to one of those handlers, instead of cancelling the program."""
        self._handler_error: BaseException | None = None
        self._member_id = member_id
        self._has_exited = self._was_stopped = self._was_interrupted = False
        self._nursery: trio.Nursery
        self._context = copy_context()
        self._outer_hook = error_hook.get()
        self._daemons: set[trio.CancelScope] = set()
        self._suspension: Suspension | None = None
        self._kill: ForcedCancellation | None = None

    async def run[T](self, main: Callable[[], Awaitable[T]], on_cancel: Callable[[], None]) -> T | None:
        """Run the program, and return its result, or `None` after a crash or a clean `sys.exit`.

        `on_cancel` is called if the caller is cancelled while the process is paused.
        """
        result: T | None = None
        error: BaseException | None = None
        async with trio.open_nursery() as self._nursery:
            self._nursery.start_soon(self._watch_caller, on_cancel)
            variables: dict[ContextVar[Any], object] = {
                current_process: self,
                current_network: self.network,
                current_exit: Exit(),
                simulated_stopper: self._stopper,
                in_asyncio: isinstance(self.loop, VirtualLoop),
                simulated_member_id: self._member_id,
                error_hook: self._report_error,
                clock_offset: lambda: self.network._clock_offset_of(self.host),
            }
            tokens = [variable.set(value) for variable, value in variables.items()]
            self._context = copy_context()
            try:
                if self._suspension is not None:
                    await trio.lowlevel.checkpoint()
                with self._main:
                    result = await main()
                if self._handler_error is not None:
                    raise self._handler_error
            except BaseException as raised:  # re-raised outside the nursery, to avoid an exception group
                error = self._without_clean_exit(raised)
            for token in tokens:
                token.var.reset(token)
            self._exit()
        if self._kill is not None:
            self._kill.end()
        if error is not None and (not self.has_crashed or isinstance(error, KeyboardInterrupt)):
            raise error
        if self._was_interrupted:  # the caller's cancellation has been shielded until now
            await trio.lowlevel.checkpoint_if_cancelled()
        return None if self.has_crashed else result

    @property
    def is_alive(self) -> bool:
        """Whether the program is running, paused or cleaning up."""
        return not (self.has_crashed or self._has_exited)

    def start_daemon(self, function: Callable[[], Awaitable[None]]) -> None:
        """Start a trio task that outlives the program's cancellation, and ends when the process exits."""
        if (thread := here.thread) is not None:
            thread.group.simulation.call_in_trio(
                partial(thread.group.context.run, self.start_daemon, function)
            )
        elif self.is_alive:
            self._nursery.start_soon(self._run_daemon, function)

    def start_task(self, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """From outside the process, start a task in the async library of its program."""
        if not isinstance(self.loop, VirtualLoop):
            self._context.run(self.start_daemon, function)
        else:
            _ = self.loop.create_task(function(), context=self._context.copy())

    def pause(self) -> None:
        """Suspend all tasks."""
        if self._suspension is None and self.is_alive:
            self._suspension = Suspension(lambda task: task.context.get(current_process) is self)

    def resume(self) -> None:
        """Let the tasks continue."""
        if self._suspension is not None:
            self._suspension.end()
            self._suspension = None

    def crash(self, *, silent: bool) -> None:
        """Unwind all tasks without letting them wait for anything. Their exceptions are discarded."""
        if not self.is_alive:
            return
        if self.loop is not None:
            self.loop.kill()
        self.has_crashed, self.is_silent = True, silent
        self._kill = ForcedCancellation(self._nursery)
        self.resume()

    def note(self, text: str) -> None:
        """From anywhere, add a warning to this process's history, if that is recorded."""
        if (record := self._context.get(warning_hook)) is not None:
            record(text)

    def is_main_thread(self) -> bool:
        """Return whether the caller is the program's main thread."""
        if isinstance(self.loop, ThreadedProgram):
            return here.thread is self.loop.main
        return trio.lowlevel.in_trio_run()

    def handler_of(self, number: int) -> Any:
        """Act as `signal.getsignal`."""
        return self.signal_handlers.get(number, signal.SIG_DFL)

    def set_signal_handler(self, number: int, handler: Any) -> Any:
        """Act as `signal.signal`."""
        previous, self.signal_handlers[number] = self.handler_of(number), handler
        if not (self._was_stopped or isinstance(self.loop, ThreadedProgram)):
            self._main.shield = any(map(is_custom_handler, self.signal_handlers.values()))
        return previous

    def interrupt(self, blocks: list[Callable[[], object]], unwind: Unwind) -> None:
        """Cancel asyncio's main task or trio's `blocks`, or raise the result of `unwind` in a main thread."""
        self._was_interrupted = True
        if isinstance(self.loop, ThreadedProgram):
            self.loop.interrupt(unwind)
        elif isinstance(self.loop, VirtualLoop):
            self.loop.cancel_main_task()
            unwind()
        else:
            for cancel in blocks or [self._main.cancel]:
                cancel()
            unwind()

    def kill(self) -> None:
        """End the process as the default action of a signal does."""
        self.network._kill([self], silent=False)

    def raise_signal(self, number: int) -> bool:
        """Act as `signal.raise_signal`, where the default is death. Return false for the test's Ctrl-C."""
        if self._call_handlers(number) or self.signal_handlers[number] == signal.SIG_IGN:
            return True
        if number == signal.SIGINT and not self._was_stopped:
            return False
        self.kill()
        raise Killed

    def _call_handlers(self, number: int) -> bool:
        # A real loop also learns of a signal whose handler was replaced, through its wake-up descriptor.
        is_handled = isinstance(self.loop, VirtualLoop) and self.loop.on_signal(number)
        handler = self.signal_handlers[number]
        if is_custom_handler(handler) and not (is_handled and handler is self._stopper):
            handler(number, current_frame())
        return is_handled or is_custom_handler(handler)

    async def _signal_stop(self) -> None:
        try:
            if self._call_handlers(signal.SIGTERM) or self._call_handlers(signal.SIGINT):
                return
        except BaseException as error:  # it would interrupt the main thread of a real process
            self._handler_error = None if isinstance(error, KeyboardInterrupt) else error
        self._main.cancel()

    def _without_clean_exit(self, error: BaseException) -> BaseException | None:
        if isinstance(error, BaseExceptionGroup):  # the program called `sys.exit` inside a nursery
            exits, rest = error.split(self._is_clean_exit)
            return error if exits is None else rest
        return None if self._is_clean_exit(error) else error

    def _is_clean_exit(self, error: BaseException) -> bool:
        was_stopped = self._was_stopped or self._stopper.has_begun
        if was_stopped and isinstance(error, asyncio.CancelledError):  # a handler cancelled the main task
            return True
        return is_clean_exit(error, was_stopped=was_stopped)

    def _exit(self) -> None:
        self._has_exited = True
        self.resume()
        for scope in self._daemons:
            scope.cancel()
        self._nursery.cancel_scope.shield = True  # or the caller's cancellation would replace the outcome
        self._nursery.cancel_scope.cancel()
        for function in list(self.at_exit):
            function()

    async def _watch_caller(self, on_cancel: Callable[[], None]) -> None:
        was_paused = False

        def abort(raise_cancel: object) -> trio.lowlevel.Abort:
            # trio calls this during the cancellation, so a pause that directly follows it is not undone.
            nonlocal was_paused
            was_paused, self._was_stopped = self._suspension is not None, True
            return trio.lowlevel.Abort.SUCCEEDED

        with suppress(trio.Cancelled):
            await trio.lowlevel.wait_task_rescheduled(abort)
        if self.is_alive and was_paused:
            on_cancel()
        if self.is_alive and self._main.shield:
            self._main.deadline = trio.current_time() + STOP_GRACE
            self.start_task(self._signal_stop)

    async def _run_daemon(self, function: Callable[[], Awaitable[None]]) -> None:
        with trio.CancelScope(shield=True) as scope:
            self._daemons.add(scope)
            try:
                if self.is_alive:
                    await function()
            finally:
                self._daemons.remove(scope)

    def _report_error(self, error: BaseException) -> None:
        if self._outer_hook is None or self.has_crashed:
            return
        if here.thread is None:
            self._outer_hook(error)
        elif not here.thread.group.is_killed:
            here.thread.group.simulation.call_in_trio(partial(self._outer_hook, error))


def is_custom_handler(handler: object) -> bool:
    """Return whether a signal handler is a program's own function."""
    return callable(handler) and handler is not signal.default_int_handler


current_process: ContextVar[Process | None] = ContextVar("gossipgroups.testing.process", default=None)
"""The process that the current task belongs to."""
