"""Manages the member processes and tracks the latest hash ring of each.

Only processes started here are signalled, and all are killed when the block exits.
"""

import itertools
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import trio

from sims.processes.cluster import read_messages, spawn

LIMIT = 120.0
"""Seconds to wait for the rings to converge."""


@dataclass(eq=False)
class Member:
    """A member process."""

    name: str
    process: trio.Process
    ring: frozenset[str] = frozenset()
    leaving: bool = False
    """Whether a graceful stop was requested."""
    ended: trio.Event = field(default_factory=trio.Event)
    problems: list[str] = field(default_factory=list)


class Crew:
    """Starts, stops and tracks the member processes."""

    def __init__(self, url: str, poll: float, nursery: trio.Nursery) -> None:
        self.live: list[Member] = []
        self.all: list[Member] = []
        self._arguments = (url, poll)
        self._nursery = nursery
        self._changed = trio.Event()
        self._numbers = itertools.count(1)

    async def join(self) -> Member:
        """Start one more member. It reports its ring once it has joined."""
        name = f"member-{next(self._numbers)}"
        url, poll = self._arguments
        process = await spawn("tests.tooz.ring_member", (url, name, "partitioned", str(poll)))
        member = Member(name, process)
        self.live.append(member)
        self.all.append(member)
        self._nursery.start_soon(self._listen, member)
        return member

    def kill(self, member: Member) -> None:
        """Kill a member."""
        self.live.remove(member)
        member.process.kill()

    async def stop(self, member: Member) -> None:
        """Ask a member to leave gracefully."""
        self.live.remove(member)
        member.leaving = True
        assert member.process.stdin is not None
        await member.process.stdin.aclose()

    async def agree(self) -> bool:
        """Wait until every ring matches the live members, and return whether that happened in time."""
        names = frozenset(member.name for member in self.live)
        with trio.move_on_after(LIMIT):
            while any(member.ring != names for member in self.live):
                self._changed = trio.Event()
                await self._changed.wait()
            return True
        return False

    async def gone(self) -> None:
        """Wait for stopping members to exit, recording an error for any that do not."""
        with trio.move_on_after(LIMIT):
            for member in self.all:
                if member.leaving:
                    await member.ended.wait()
        for member in self.all:
            if member.leaving and not member.ended.is_set():
                member.problems.append(f"{member.name} was asked to stop but did not exit within {LIMIT:g} s")

    async def _listen(self, member: Member) -> None:
        def record(report: dict[str, Any]) -> None:
            member.ring = frozenset(report["ring"])
            if report["trouble"]:
                member.problems.append(f"{member.name}: {report['trouble']}")
            self._changed.set()

        await read_messages(member.process, record)
        status = await member.process.wait()
        if member in self.live:
            member.problems.append(f"{member.name} exited with status {status}")
            self.live.remove(member)
            self._changed.set()
        elif member.leaving and status:
            member.problems.append(f"{member.name} was asked to stop and exited with status {status}")
        member.ended.set()


def problems(members: Iterable[Member]) -> list[str]:
    """Return the errors of all given members."""
    return [problem for member in members for problem in member.problems]


@asynccontextmanager
async def open_crew(url: str, poll: float) -> AsyncIterator[Crew]:
    """Open an empty set of member processes, and kill them on exit."""
    async with trio.open_nursery() as nursery:
        crew = Crew(url, poll, nursery)
        try:
            yield crew
        finally:
            crew.live.clear()
            for member in crew.all:
                with suppress(ProcessLookupError):
                    member.process.kill()
            with trio.CancelScope(shield=True):
                for member in crew.all:
                    await member.process.wait()
            nursery.cancel_scope.cancel()
