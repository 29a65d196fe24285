"""Demo output: live tables in a terminal, plain lines elsewhere, or JSON. Screens never modify state."""

import json
import sys
import time
from collections.abc import Mapping
from typing import Self

import trio
from rich.console import Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from gossipgroups.cli.console import open_console, table
from gossipgroups.cli.demo.children import Child
from gossipgroups.cli.demo.steps import NODES_KNOWN, Step, StepLog

MAX_COLUMNS = 8
"""Maximum number of processes that get their own column in the callback table."""
STATE_STYLES = {"starting": "yellow", "running": "green", "killed": "red", "ended": "red", "stopped": "dim"}


class Screen:
    """Base screen, which prints only a final JSON report."""

    def __init__(self, log: StepLog, children: Mapping[str, Child], size: int) -> None:
        self._log = log
        self._children = children
        self._size = size

    def show_action(self, text: str) -> None:
        """Announce the demo's next action."""

    def refresh(self) -> None:
        """Handle new output from a process, or its exit."""

    def draw(self) -> None:
        """Redraw the screen. Called ten times per second."""

    async def pause(self, seconds: float) -> None:
        """Pause between steps, if interactive, so that the user can follow along."""
        await trio.lowlevel.checkpoint()

    def show_page(self, url: str) -> None:
        """Announce the URL of the live page."""

    async def linger(self) -> None:
        """Keep the live page up until Ctrl-C, if interactive."""
        await trio.lowlevel.checkpoint()

    def show_result(self, faults: list[str], seconds: float) -> None:
        """Print the final result. The demo succeeded if `faults` is empty."""
        rows = [step.row() for step in self._log.steps]
        result = {"ok": not faults, "seconds": round(seconds, 3), "nodes": self._size}
        print(json.dumps({**result, "steps": rows, "faults": faults}, indent=2))

    def show_interrupted(self) -> None:
        """Report that a signal interrupted the demo."""
        print("interrupted: stopped all demo processes", file=sys.stderr)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        pass


class PlainScreen(Screen):
    """Prints a line for each action of the demo and for each callback."""

    def __init__(self, log: StepLog, children: Mapping[str, Child], size: int) -> None:
        super().__init__(log, children, size)
        self._console = open_console()
        unicode = self._console.encoding.startswith("utf")
        self._good, self._bad, self._dot = ("✔", "✘", "●") if unicode else ("OK", "FAILED", "*")
        self._started_at = time.monotonic()
        self._running: set[Child] = set()
        self._shown: set[tuple[Step, str]] = set()

    def show_action(self, text: str) -> None:
        """Print any pending callbacks, then the action."""
        self.refresh()
        self._print(text)

    def refresh(self) -> None:
        """Print process starts and callbacks since the last call."""
        for child in self._children.values():
            if child.state == "running" and child not in self._running:
                self._running.add(child)
                self._print(f"  {child.member_id} started: process {child.process.pid}, {child.address}")
        for step in self._log.steps:
            for observer, latency in step.latencies().items():
                if (step, observer) not in self._shown:
                    self._shown.add((step, observer))
                    self._print(f"  {observer} received: {step.expected}, after {_ms(latency)} ms")

    def show_page(self, url: str) -> None:
        """Print the address of the page."""
        self._print(f"  live page: {url}")

    def show_result(self, faults: list[str], seconds: float) -> None:
        """Print each step's first and last callback, followed by any faults."""
        columns = ("event", "received", "first", "ms", "last", "ms ")
        self._console.print()
        self._console.print(table(columns, map(_summary, self._log.steps), numbers=("received", "ms", "ms ")))
        self._console.print()
        if not faults:
            changes = [step for step in self._log.steps if step.expected.event != NODES_KNOWN]
            reports = sum(len(step.reported_at) for step in changes)
            text = f"{len(changes)} changes, {reports} callbacks, all delivered in order"
            self._console.print(Text(f"{self._good} {text} ({seconds:.1f} s)", style="bold green"))
            return
        self._console.print(Text(f"{self._bad} some events were missing or out of order:", style="bold red"))
        for fault in faults:
            self._console.print(Text(f"  {fault}", style="red"))

    def _print(self, text: str) -> None:
        print(f"{time.monotonic() - self._started_at:7.3f} s  {text}", flush=True)


class LiveScreen(PlainScreen):
    """Shows live tables of the processes and their callback latencies."""

    def __init__(self, log: StepLog, children: Mapping[str, Child], size: int) -> None:
        super().__init__(log, children, size)
        self._action = ""
        self._url = ""
        self._names = [f"node-{number}" for number in range(1, size + 1)]
        self._live = Live(console=self._console, auto_refresh=False, get_renderable=self._render)

    def show_action(self, text: str) -> None:
        """Show the action below the tables."""
        self._action = text
        self.draw()

    def refresh(self) -> None:
        """Do nothing: the next `draw` shows the change."""

    def draw(self) -> None:
        """Redraw the tables."""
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
        self.show_action("finished; serving the page until Ctrl-C")
        await trio.sleep_forever()

    def __enter__(self) -> Self:
        self._live.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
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
        grid = table()
        for column in ("process", "pid", "address", "state", "nodes", "members seen"):
            grid.add_column(column, justify="right" if column in ("pid", "nodes") else "left", no_wrap=True)
        for name in self._names:
            child = self._children.get(name)
            if child is None:
                grid.add_row(name, *[""] * 5, style="dim")
                continue
            gone = child.state in ("killed", "ended", "stopped")
            members = Text("") if gone else self._members(self._names, child)
            grid.add_row(
                name,
                str(child.process.pid),
                child.address,
                Text(child.state, STATE_STYLES[child.state]),
                "" if gone else str(len(child.nodes)),
                members,
                style="dim" if gone else "",
            )
        return grid

    def _members(self, names: list[str], child: Child) -> Text:
        if len(names) > 2 * MAX_COLUMNS:
            return Text(f"{len(child.members)} of {len(names)}")
        dots = ((f"{self._dot} ", "green") if name in child.members else ("· ", "dim") for name in names)
        return Text.assemble(*dots)

    def _callbacks(self) -> Table:
        grid = table()
        grid.add_column("latency (ms)", no_wrap=True, min_width=24)
        wide = self._size > MAX_COLUMNS
        for column in ("received", "first", "last") if wide else self._names:
            grid.add_column(column, justify="right", no_wrap=True)
        for step in self._log.steps:
            latencies = step.latencies()
            values = list(latencies.values())
            if wide:
                cells = [Text(f"{len(values)} of {len(step.observers)}")]
                cells += [Text(_ms(value), "green") for value in (values[:1] + values[-1:])]
            else:
                cells = [_cell(step, name, latencies) for name in self._names]
            grid.add_row(step.title, *cells)
        return grid


def open_screen(as_json: bool, log: StepLog, children: Mapping[str, Child], size: int) -> Screen:
    """Return the right screen for standard output."""
    if as_json:
        return Screen(log, children, size)
    console = open_console()
    live = console.is_terminal and not console.is_dumb_terminal
    return (LiveScreen if live else PlainScreen)(log, children, size)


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
