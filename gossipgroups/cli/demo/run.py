"""`gossipgroups demo`: starts processes that form a group, kills one of them, and stops another.

Each step first notes which processes must report a change, then makes the change, and waits until all of them
have reported it. The demo ends if that takes too long.
"""

from __future__ import annotations

import secrets
import signal
import time
from collections.abc import AsyncIterator, Callable
from typing import Any

import trio

from gossipgroups.cli.demo.children import Child
from gossipgroups.cli.demo.screen import Screen, open_screen
from gossipgroups.cli.demo.steps import NODES_KNOWN, Report, Step, StepLog

GROUP = "demo"
START_SECONDS = 20.0
"""How long the processes may take to start. On small machines each needs up to a second more."""
STEP_SECONDS = 10.0
"""How long it may take until all processes have reported a change."""
FINISH_SECONDS = 4.0
"""How long a process may take to leave at the end, before it is killed."""
PAUSE_SECONDS = 4.5
"""Sum of all pauses between steps, if the demo is shown live in a terminal."""

Line = dict[str, Any]


class DemoFailed(Exception):
    """The demo cannot continue."""


async def run_demo(size: int, preset: str, http: str | None, as_json: bool) -> int:
    """Run the demo with `size` processes. Returns the exit status.

    `http`: where a page shows it.
    """
    log = StepLog()
    children: dict[str, Child] = {}
    screen = open_screen(as_json, log, children, size)
    interrupted: list[int] = []
    began = time.monotonic()
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with trio.open_nursery() as nursery:
            demo = Demo(size, preset, http, log, children, screen, nursery)
            scope = trio.CancelScope()
            nursery.start_soon(_interrupt, signals, scope, interrupted)
            nursery.start_soon(_draw, screen)
            try:
                with screen, scope:
                    await demo.run()
                    if http is not None:
                        await screen.linger()
            except DemoFailed as failure:
                log.faults.insert(0, str(failure))
            finally:
                with trio.CancelScope(shield=True):
                    await demo.clean_up()
            nursery.cancel_scope.cancel()
    if interrupted and not demo.is_over:
        screen.show_interrupted()
        return 128 + interrupted[0]
    faults = log.find_faults()
    screen.show_result(faults, time.monotonic() - began)
    return 1 if faults else 0


class Demo:
    """The steps of the demo, and the lines that its processes print."""

    def __init__(
        self,
        size: int,
        preset: str,
        http: str | None,
        log: StepLog,
        children: dict[str, Child],
        screen: Screen,
        nursery: trio.Nursery,
    ) -> None:
        self._names = [f"node-{number}" for number in range(1, size + 1)]
        self._preset = preset
        self._http = http
        self._cluster = f"demo-{secrets.token_hex(4)}"
        self._log = log
        self._children = children
        self._screen = screen
        self._nursery = nursery
        self._started: list[Child] = []
        self._changed = trio.Event()
        self._failure: str | None = None
        self.is_over: bool = False
        """Whether all steps have been made."""
        self._is_ending = False

    async def run(self) -> None:
        """Run all steps. Raises `DemoFailed`."""
        first, last = self._names[0], self._names[-1]
        await self._start_all()
        await self._run_operation("group created", first, f"create {GROUP}", Report("GroupCreated"))
        for name in self._names:
            await self._run_operation(
                f"{name} joined", name, f"join {GROUP}", Report("MemberJoinedGroup", name)
            )
        await self._kill(first)
        self._screen.show_action(
            f"start {first} again, under the same member id, with {self._names[1]} as its seed"
        )
        await self._start(first, seed=self._names[1])
        await self._wait(lambda: self._sees_all(first), START_SECONDS, f"for {first} to be back")
        await self._run_operation(
            f"{first} joined again", first, f"join {GROUP}", Report("MemberJoinedGroup", first)
        )
        await self._stop(last)
        self.is_over = True

    async def clean_up(self) -> None:
        """End every process that was started. Kills those that do not end in time."""
        self._is_ending = True
        async with trio.open_nursery() as nursery:
            for child in self._started:
                nursery.start_soon(child.finish, FINISH_SECONDS)

    # The steps.

    async def _start_all(self) -> None:
        first, *others = self._names
        self._log.expect("all found each other", Report(NODES_KNOWN), self._names)
        self._screen.show_action(f"start {first}, alone, on a port that it draws")
        await self._start(first, seed=None)
        await self._wait(lambda: self._sees_all(first, 1), START_SECONDS, f"for {first} to start")
        self._screen.show_action(f"start {others[0]} to {others[-1]}, with {first} as their seed")
        for name in others:
            await self._start(name, seed=first)
        await self._wait(
            lambda: all(child.state == "running" for child in self._children.values()),
            START_SECONDS + len(others),
            "for all processes to start",
        )
        step = self._log.steps[0]
        step.caused_at = max(child.opened_at for child in self._children.values())
        await self._finish(step)

    async def _run_operation(self, title: str, name: str, operation: str, expected: Report) -> None:
        self._screen.show_action(f"{name}: {operation}")
        step = self._log.expect(title, expected, list(self._children))
        try:
            await self._children[name].send_operation(operation)
        except trio.BrokenResourceError:
            raise DemoFailed(f"{name} takes no orders any more") from None
        await self._finish(step)

    async def _kill(self, name: str) -> None:
        child = self._children[name]
        self._screen.show_action(f"kill -9 {name}, the seed of all others (process {child.process.pid})")
        step = self._expect_leave(f"{name} killed (kill -9)", name, "failed")
        child.kill()
        await self._finish(step)

    async def _stop(self, name: str) -> None:
        child = self._children[name]
        self._screen.show_action(
            f"stop {name} (SIGTERM to process {child.process.pid}): it leaves gracefully"
        )
        step = self._expect_leave(f"{name} stopped (SIGTERM)", name, "left")
        child.stop()
        await self._finish(step)
        await self._wait(lambda: child.status is not None, STEP_SECONDS, f"for {name} to end")
        if child.status != 0:
            raise DemoFailed(f"{name} ended with status {child.status} instead of 0{_last_error(child)}")

    def _expect_leave(self, title: str, name: str, reason: str) -> Step:
        others = [each for each in self._children if each != name]
        return self._log.expect(title, Report("MemberLeftGroup", name, reason), others, time.monotonic())

    async def _finish(self, step: Step) -> None:
        await self._wait(lambda: step.is_complete, STEP_SECONDS, f"for everybody to be told: {step.title}")
        await self._screen.pause(PAUSE_SECONDS / (len(self._names) + 5))

    async def _wait(self, condition: Callable[[], bool], seconds: float, what: str) -> None:
        with trio.move_on_after(seconds):
            while not condition():
                if self._failure is not None:
                    raise DemoFailed(self._failure)
                await self._changed.wait()
            return
        raise DemoFailed(f"waited {seconds:g} s {what}")

    # The processes.

    async def _start(self, name: str, seed: str | None) -> None:
        seed_options = ["--alone"] if seed is None else ["--seeds", self._children[seed].address]
        if self._http is not None and name == self._names[1]:  # the first is killed, the last is stopped
            seed_options += ["--http", self._http]
        child = Child(name, self._receive)
        arguments = ["--member-id", name, "--cluster", self._cluster, "--preset", self._preset]
        await child.start(
            [*arguments, "--bind", "127.0.0.1:0", "--watch", GROUP, *seed_options], self._nursery
        )
        self._started.append(child)
        self._children[name] = child

    def _sees_all(self, name: str, count: int | None = None) -> bool:
        return len(self._children[name].nodes) == (count or len(self._names))

    def _receive(self, child: Child, line: Line | None) -> None:
        if self._is_ending:
            return
        if line is not None:
            child.update(line, GROUP)
            self._check_line(child, line)
        elif child.state in ("starting", "running"):
            child.state = "ended"
            self._failure = (
                f"{child.member_id} ended by itself with status {child.status}{_last_error(child)}"
            )
        self._screen.refresh()
        self._changed.set()
        self._changed = trio.Event()

    def _check_line(self, child: Child, line: Line) -> None:
        observer, at, steps = child.member_id, line["monotonic"], self._log.steps
        match line["event"]:
            case "Started" | "NodeJoined" if len(steps) == 1 and observer in steps[0].missing:
                if self._sees_all(observer):
                    self._log.add_report(observer, Report(NODES_KNOWN), at)
            case "Serving":
                self._screen.show_page(line["url"])
            case "OperationStarted":
                steps[-1].caused_at = at
            case "OperationFailed":
                self._failure = f"{observer} could not {line['operation']}: {line['message']}"
            case "GroupCreated" if any(step.expected.event == "GroupCreated" for step in steps):
                # A restarted process may report the group again, or not, so only the first process counts.
                if child is self._started[self._names.index(observer)]:
                    self._log.add_report(observer, Report("GroupCreated"), at, line["converged"])
            case ("MemberJoinedGroup" | "MemberLeftGroup") as event:
                report = Report(event, line["member_id"], line.get("reason"))
                self._log.add_report(observer, report, at, line["converged"])


async def _interrupt(signals: AsyncIterator[int], scope: trio.CancelScope, interrupted: list[int]) -> None:
    async for number in signals:
        interrupted.append(number)
        scope.cancel()


async def _draw(screen: Screen) -> None:
    while True:
        screen.draw()
        await trio.sleep(0.1)


def _last_error(child: Child) -> str:
    return f" ({child.error_lines[-1]})" if child.error_lines else ""
