"""`gossipgroups demo`: starts processes that form a group, kills one of them, and stops another.

Each step records which processes must report a change, makes the change and waits for their reports. The
demo fails if a step times out.
"""

import secrets
import signal
import time
from collections.abc import AsyncIterator, Callable
from typing import Any

import trio

from gossipgroups.cli.demo.children import Child
from gossipgroups.cli.demo.screen import Screen, open_screen
from gossipgroups.cli.demo.steps import NODES_KNOWN, ObservedChange, Step, StepLog
from gossipgroups.cli.signals import termination_signals

GROUP = "demo"
START_TIMEOUT = 20.0
"""Seconds allowed for startup. One more is added per process, for slow machines."""
STEP_TIMEOUT = 10.0
"""Seconds allowed for all processes to report a change."""
EXIT_TIMEOUT = 4.0
"""Seconds allowed for a graceful exit before a process is killed."""
PAUSE_SECONDS = 4.5
"""Total pause between steps when running in a terminal."""

Line = dict[str, Any]


class DemoFailed(Exception):
    """The demo cannot continue."""


async def run_demo(size: int, preset: str, http: str | None, as_json: bool) -> int:
    """Run the demo with `size` processes and return the exit status. `http` is the live page's address."""
    log = StepLog()
    children: dict[str, Child] = {}
    screen = open_screen(as_json, log, children, size)
    interrupted: list[int] = []
    started_at = time.monotonic()
    with trio.open_signal_receiver(signal.SIGINT, *termination_signals()) as signals:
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
    if interrupted and not demo.is_finished:
        screen.show_interrupted()
        return 128 + interrupted[0]
    faults = log.find_faults()
    screen.show_result(faults, time.monotonic() - started_at)
    return 1 if faults else 0


class Demo:
    """Runs the demo's steps and checks the output of its processes."""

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
        self.is_finished: bool = False
        """Whether all steps completed."""
        self._is_ending = False

    async def run(self) -> None:
        """Run all steps. Raises `DemoFailed`."""
        first, last = self._names[0], self._names[-1]
        await self._start_all()
        await self._run_operation("group created", first, f"create {GROUP}", ObservedChange("GroupCreated"))
        for name in self._names:
            await self._run_operation(
                f"{name} joined", name, f"join {GROUP}", ObservedChange("MemberJoinedGroup", name)
            )
        await self._kill(first)
        self._screen.show_action(f"restart {first} with the same member id and {self._names[1]} as its seed")
        await self._start(first, seed=self._names[1])
        await self._wait(lambda: self._sees_all(first), START_TIMEOUT, f"for {first} to rejoin")
        await self._run_operation(
            f"{first} joined again", first, f"join {GROUP}", ObservedChange("MemberJoinedGroup", first)
        )
        await self._stop(last)
        self.is_finished = True

    async def clean_up(self) -> None:
        """Stop all child processes, killing any that do not exit in time."""
        self._is_ending = True
        async with trio.open_nursery() as nursery:
            for child in self._started:
                nursery.start_soon(child.finish, EXIT_TIMEOUT)

    # The steps.

    async def _start_all(self) -> None:
        first, *others = self._names
        self._log.expect("all found each other", ObservedChange(NODES_KNOWN), self._names)
        self._screen.show_action(f"start {first} alone, on an ephemeral port")
        await self._start(first, seed=None)
        await self._wait(lambda: self._sees_all(first, 1), START_TIMEOUT, f"for {first} to start")
        self._screen.show_action(f"start {others[0]} to {others[-1]}, with {first} as their seed")
        for name in others:
            await self._start(name, seed=first)
        await self._wait(
            lambda: all(child.state == "running" for child in self._children.values()),
            START_TIMEOUT + len(others),
            "for all processes to start",
        )
        step = self._log.steps[0]
        step.caused_at = max(child.opened_at for child in self._children.values())
        await self._finish(step)

    async def _run_operation(self, title: str, name: str, operation: str, expected: ObservedChange) -> None:
        self._screen.show_action(f"{name}: {operation}")
        step = self._log.expect(title, expected, list(self._children))
        try:
            await self._children[name].send_operation(operation)
        except trio.BrokenResourceError:
            raise DemoFailed(f"{name} no longer accepts operations") from None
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
            f"stop {name} (close the input of process {child.process.pid}): it leaves gracefully"
        )
        step = self._expect_leave(f"{name} stopped (EOF)", name, "left")
        await child.stop()
        await self._finish(step)
        await self._wait(lambda: child.status is not None, STEP_TIMEOUT, f"for {name} to exit")
        if child.status != 0:
            raise DemoFailed(f"{name} exited with status {child.status} instead of 0{_last_error(child)}")

    def _expect_leave(self, title: str, name: str, reason: str) -> Step:
        others = [peer for peer in self._children if peer != name]
        return self._log.expect(
            title, ObservedChange("MemberLeftGroup", name, reason), others, time.monotonic()
        )

    async def _finish(self, step: Step) -> None:
        await self._wait(lambda: step.is_complete, STEP_TIMEOUT, f"for all nodes to report: {step.title}")
        await self._screen.pause(PAUSE_SECONDS / (len(self._names) + 5))

    async def _wait(self, condition: Callable[[], bool], seconds: float, description: str) -> None:
        with trio.move_on_after(seconds):
            while not condition():
                if self._failure is not None:
                    raise DemoFailed(self._failure)
                await self._changed.wait()
            return
        raise DemoFailed(f"waited {seconds:g} s {description}")

    # The processes.

    async def _start(self, name: str, seed: str | None) -> None:
        seed_options = ["--alone"] if seed is None else ["--seeds", self._children[seed].address]
        if self._http is not None and name == self._names[1]:  # the first is killed, the last is stopped
            seed_options += ["--http", self._http, "--public-page"]  # its members have no secrets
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
                f"{child.member_id} exited unexpectedly with status {child.status}{_last_error(child)}"
            )
        self._screen.refresh()
        self._changed.set()
        self._changed = trio.Event()

    def _check_line(self, child: Child, line: Line) -> None:
        observer, at, steps = child.member_id, line["monotonic"], self._log.steps
        match line["event"]:
            case "Started" | "NodeJoined" if len(steps) == 1 and observer in steps[0].missing:
                if self._sees_all(observer):
                    self._log.add_report(observer, ObservedChange(NODES_KNOWN), at)
            case "Serving":
                self._screen.show_page(line["url"])
            case "OperationStarted":
                steps[-1].caused_at = at
            case "OperationFailed":
                self._failure = f"{observer} could not {line['operation']}: {line['message']}"
            case "GroupCreated" if any(step.expected.event == "GroupCreated" for step in steps):
                # A restarted process may or may not report the group again, so ignore it.
                if child is self._started[self._names.index(observer)]:
                    self._log.add_report(observer, ObservedChange("GroupCreated"), at, line["converged"])
            case ("MemberJoinedGroup" | "MemberLeftGroup") as event:
                report = ObservedChange(event, line["member_id"], line.get("reason"))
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
