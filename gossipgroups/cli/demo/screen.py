"""Shows the demo: as tables that change in a terminal, as lines of text elsewhere, or as JSON.

A screen only reads the step log and the children. The demo changes them.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Mapping
from types import TracebackType
from typing import Self

import trio
from rich import box
from rich.console import Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from gossipgroups.cli.console import open_console, table
from gossipgroups.cli.demo.children import Child
from gossipgroups.cli.demo.steps import NODES_KNOWN, Step, StepLog

MAX_COLUMNS = 8
"""If there are more processes, the table of callbacks does not have a column for each of them."""
STATES = {"starting": "yellow", "running": "green", "killed": "red", "ended": "red", "stopped": "dim"}


class Screen:
    """Prints only a JSON object at the end of the demo. The base class of the other screens."""

    def __init__(self, log: StepLog, children: Mapping[str, Child], size: int) -> None:
        self._log = log
        self._children = children
        self._size = size

    def show_action(self, text: str) -> None:
        """Called before the demo does something. `text` says what."""

    def refresh(self) -> None:
        """Called when a process has printed a line, or has ended."""

    def draw(self) -> None:
        """Called ten times a second."""

    async def pause(self, seconds: float) -> None:
        """Called between steps. Waits if the demo is shown live, so that the user can follow."""
        await trio.lowlevel.checkpoint()

    def show_page(self, url: str) -> None:
        """Called when a page shows the demo, too."""

    async def linger(self) -> None:
        """Called after the last step, if there is a page. Waits for Ctrl-C if the demo is shown live."""
        await trio.lowlevel.checkpoint()

    def show_result(self, faults: list[str], seconds: float) -> None:
        """Called at the end. The demo has succeeded if there are no faults."""
        rows = [step.row() for step in self._log.steps]
        result = {"ok": not faults, "seconds": round(seconds, 3), "nodes": self._size}
        print(json.dumps({**result, "steps": rows, "faults": faults}, indent=2))

    def show_interrupted(self) -> None:
        """Called at the end if the demo was interrupted by a signal."""
        print("interrupted: all processes of the demo were ended", file=sys.stderr)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        pass


class PlainScreen(Screen):
    """Prints a line for each action of the demo and for each callback."""

    def __init__(self, log: StepLog, children: Mapping[str, Child], size: int) -> None:
        super().__init__(log, children, size)
        self._console = open_console()
        unicode = self._console.encoding.startswith("utf")
        self._good, self._bad, self._dot = ("✔", "✘", "●") if unicode else ("OK", "FAILED", "*")
        self._began = time.monotonic()
        self._running: set[Child] = set()
        self._shown: set[tuple[Step, str]] = set()

    def show_action(self, text: str) -> None:
        """Print the callbacks that are not printed yet, and then the action."""
        self.refresh()
        self._print(text)

    def refresh(self) -> None:
        """Print which processes have started and which callbacks were called since the last call."""
        for child in self._children.values():
            if child.state == "running" and child not in self._running:
                self._running.add(child)
                self._print(f"  {child.member_id} runs: process {child.process.pid}, {child.address}")
        for step in self._log.steps:
            for observer, latency in step.latencies().items():
                if (step, observer) not in self._shown:
                    self._shown.add((step, observer))
                    self._print(f"  {observer} was told: {step.expected}, after {_ms(latency)} ms")

    def show_page(self, url: str) -> None:
        """Print the address of the page."""
        self._print(f"  a page shows this at {url}")

    def show_result(self, faults: list[str], seconds: float) -> None:
        """Print a table of the steps with the first and last callback of each, and then the faults."""
        columns = ("event", "told", "first", "ms", "last", "ms ")
        self._console.print()
        self._console.print(table(columns, map(_summary, self._log.steps), numbers=("told", "ms", "ms ")))
        self._console.print()
        if not faults:
            changes = [step for step in self._log.steps if step.expected.event != NODES_KNOWN]
            reports = sum(len(step.reported_at) for step in changes)
            text = f"{len(changes)} changes, told {reports} times, everything to everybody and in order"
            self._console.print(Text(f"{self._good} {text} ({seconds:.1f} s)", style="bold green"))
            return
        self._console.print(
            Text(f"{self._bad} not everybody was told everything in order:", style="bold red")
        )
        for fault in faults:
            self._console.print(Text(f"  {fault}", style="red"))

    def _print(self, text: str) -> None:
        print(f"{time.monotonic() - self._began:7.3f} s  {text}", flush=True)


class LiveScreen(PlainScreen):
    """Shows two tables that are kept up to date: the processes, and the latency of each callback."""

    def __init__(self, log: StepLog, children: Mapping[str, Child], size: int) -> None:
        super().__init__(log, children, size)
        self._action = ""
        self._url = ""
        self._live = Live(console=self._console, auto_refresh=False, get_renderable=self._render)

    def show_action(self, text: str) -> None:
        """Show the action below the tables."""
        self._action = text
        self.draw()

    def refresh(self) -> None:
        """Do nothing: the next `draw` shows the change."""

    def draw(self) -> None:
        """Draw the tables again."""
        if self._live.is_started:
            self._live.refresh()

    async def pause(self, seconds: float) -> None:
        """Wait for `seconds`."""
        await trio.sleep(seconds)

    def show_page(self, url: str) -> None:
        """Show the address of the page above the tables."""
        self._url = url

    async def linger(self) -> None:
        """Wait for Ctrl-C."""
        self.show_action("that was all. The page stays until Ctrl-C")
        await trio.sleep_forever()

    def __enter__(self) -> Self:
        self._live.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._action = ""
        self._live.stop()

    def _render(self) -> RenderableType:
        title = Text.assemble(
            ("gossipgroups demo", "bold"), f"   {self._size} processes on this machine, no server"
        )
        if self._url:
            title.append(f"\nlive page: {self._url}")
        action: list[RenderableType] = ["", Text(f"> {self._action}", "cyan")] if self._action else []
        return Group(title, "", self._processes(), "", self._callbacks(), *action)

    def _processes(self) -> Table:
        drawn = _frame()
        names = [f"node-{number}" for number in range(1, self._size + 1)]
        for column in ("process", "pid", "address", "state", "nodes", "sees in the group"):
            drawn.add_column(column, justify="right" if column in ("pid", "nodes") else "left", no_wrap=True)
        for name in names:
            child = self._children.get(name)
            if child is None:
                drawn.add_row(name, *[""] * 5, style="dim")
                continue
            gone = child.state in ("killed", "ended", "stopped")
            members = Text("") if gone else self._members(names, child)
            drawn.add_row(
                name,
                str(child.process.pid),
                child.address,
                Text(child.state, STATES[child.state]),
                "" if gone else str(len(child.nodes)),
                members,
                style="dim" if gone else "",
            )
        return drawn

    def _members(self, names: list[str], child: Child) -> Text:
        if len(names) > 2 * MAX_COLUMNS:
            return Text(f"{len(child.members)} of {len(names)}")
        dots = ((f"{self._dot} ", "green") if name in child.members else ("· ", "dim") for name in names)
        return Text.assemble(*dots)

    def _callbacks(self) -> Table:
        drawn = _frame()
        drawn.add_column("told after ms", no_wrap=True, min_width=24)
        wide = self._size > MAX_COLUMNS
        names = [f"node-{number}" for number in range(1, self._size + 1)]
        for column in ("told", "first", "last") if wide else names:
            drawn.add_column(column, justify="right", no_wrap=True)
        for step in self._log.steps:
            latencies = step.latencies()
            values = list(latencies.values())
            if wide:
                cells = [Text(f"{len(values)} of {len(step.observers)}")]
                cells += [Text(_ms(value), "green") for value in (values[:1] + values[-1:])]
            else:
                cells = [_cell(step, name, latencies) for name in names]
            drawn.add_row(step.title, *cells)
        return drawn


def open_screen(as_json: bool, log: StepLog, children: Mapping[str, Child], size: int) -> Screen:
    """Return the right screen for standard output."""
    if as_json:
        return Screen(log, children, size)
    console = open_console()
    live = console.is_terminal and not console.is_dumb_terminal
    return (LiveScreen if live else PlainScreen)(log, children, size)


def _frame() -> Table:
    return Table(box=box.SIMPLE_HEAD, pad_edge=False, show_edge=False, header_style="bold")


def _cell(step: Step, name: str, latencies: Mapping[str, float]) -> Text:
    if name in latencies:
        return Text(_ms(latencies[name]), "green")
    return Text("…", "yellow") if name in step.missing else Text("–", "dim")


def _summary(step: Step) -> tuple[str, ...]:
    reports = f"{len(step.reported_at)} of {len(step.observers)}"
    latencies = list(step.latencies().items())
    if not latencies:
        return (step.title, reports, "", "", "", "")
    (first, soonest), (last, latest) = latencies[0], latencies[-1]
    return (step.title, reports, first, _ms(soonest), last, _ms(latest))


def _ms(value: float) -> str:
    return f"{value:.1f}" if value < 100 else f"{value:.0f}"
