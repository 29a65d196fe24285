"""Records node states and datagrams in flight for the report's animation.

Recording does not affect the run. States are stored only when they change, so the state at any time is the
latest entry before it.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass

from gossipgroups.events import Event, GroupEvent
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import (
    Accusations,
    AckRequest,
    Acks,
    Buckets,
    Hashes,
    Repair,
    Rumours,
    Want,
)
from sims.engine import Process, Simulation, Watcher

KINDS = ("probe", "rumour", "settling", "repair")
"""Datagram kinds. A datagram with several kinds of section is drawn as the last one listed."""
_KIND: dict[type, int] = {
    section: KINDS.index(kind)
    for kind, sections in (
        ("rumour", (Rumours, Accusations)),
        ("settling", (Acks, AckRequest)),
        ("repair", (Buckets, Hashes, Want, Repair)),
    )
    for section in sections
}
LOST = -1
"""Sentinel arrival time for a lost datagram."""
UNKNOWN = "-"
_LETTERS = {Status.ALIVE: "a", Status.SUSPECT: "s", Status.DEAD: "d", Status.LEFT: "l"}

Datagram = tuple[int, int, int, int, int]
"""Send time, arrival time or `LOST`, source, target, kind."""
Held = tuple[int, int, int, str, int, int]
"""Time, node, state id (equal for equal states), peer statuses, member count, whether converged."""
Condition = tuple[int, int, str]
"""Time, node, and "up", "paused" or "down"."""


@dataclass(frozen=True, slots=True)
class Film:
    """A recorded run. Times are integer milliseconds, and nodes are indices on the ring."""

    seed: int
    trace: str
    """The simulation's trace hash."""
    end: int
    group: str
    nodes: tuple[str, ...]
    chapters: tuple[tuple[int, str], ...]
    sides: tuple[tuple[int, str], ...]
    """Time, and each node's side of the partition. Without a partition, all sides are equal."""
    conditions: tuple[Condition, ...]
    held: tuple[Held, ...]
    reported: tuple[tuple[int, int], ...]
    """Time and node of each converged group event."""
    datagrams: tuple[Datagram, ...]

    def json(self) -> str:
        """Return compact JSON for embedding in the page."""
        return json.dumps(asdict(self) | {"kinds": KINDS}, separators=(",", ":"))


class Recorder(Watcher):
    """Records the processes at the given addresses."""

    def __init__(self, places: Iterable[Address], group: str) -> None:
        self._indices = {address: index for index, address in enumerate(places)}
        self._hosts = [address.host for address in self._indices]
        self._group = group
        self._names = [""] * len(self._indices)
        self._numbers: dict[int, int] = {}
        self._last: dict[int, tuple[int, str, int, int]] = {}
        self._chapters: list[tuple[int, str]] = []
        self._sides: list[tuple[int, str]] = []
        self._conditions: list[Condition] = []
        self._held: list[Held] = []
        self._reported: list[tuple[int, int]] = []
        self._datagrams: list[Datagram] = []
        self._simulation: Simulation

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def started(self, process: Process) -> None:
        index = self._indices[process.address]
        self._names[index] = process.node.state.own.name
        self._conditions.append((self._now, index, "up"))

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        index = self._indices[process.address]
        if any(isinstance(event, GroupEvent) and event.converged for event in events):
            self._reported.append((self._now, index))
        node = process.node
        number = self._numbers.setdefault(node.state.replica.digest, len(self._numbers))
        statuses = [UNKNOWN] * len(self._indices)
        for register in node.state.replica.nodes.values():
            statuses[self._indices[register.address]] = _LETTERS[register.status]
        members = len(node.state.views[self._group])
        state = (number, "".join(statuses), members, int(not node._convergence.open))
        if self._last.get(index) != state:
            self._last[index] = state
            self._held.append((self._now, index, *state))

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        sections = process.node.read(datagram).sections
        kind = max((_KIND.get(type(section), 0) for section in sections), default=0)
        ends = (self._indices[process.address], self._indices[target])
        sent_at = _ms(max(self._simulation.now, process.busy_until))
        for arrival in arrivals or (None,):
            self._datagrams.append((sent_at, LOST if arrival is None else _ms(arrival), *ends, kind))

    def did(self, what: str, process: Process | None, detail: str = "") -> None:
        condition = {
            "pause": "paused",
            "busy": "paused",
            "resume": "up",
            "crash": "down",
            "crash silent": "down",
            "stopped, told": "down",
            "stopped, not told": "down",
        }.get(what)
        if condition is not None and process is not None:
            self._conditions.append((self._now, self._indices[process.address], condition))
        sides = "".join(str(self._simulation.medium.sides.get(host, 0)) for host in self._hosts)
        if not self._sides or self._sides[-1][1] != sides:
            self._sides.append((self._now, sides))

    def chapter(self, title: str) -> None:
        """Start a new chapter."""
        self._chapters.append((self._now, title))

    def film(self) -> Film:
        """Return the recording so far."""
        return Film(
            seed=self._simulation.seed,
            trace=self._simulation.trace_hash,
            end=self._now,
            group=self._group,
            nodes=tuple(self._names),
            chapters=tuple(self._chapters),
            sides=tuple(self._sides),
            conditions=tuple(self._conditions),
            held=tuple(self._held),
            reported=tuple(self._reported),
            datagrams=tuple(sorted(self._datagrams)),
        )

    @property
    def _now(self) -> int:
        return _ms(self._simulation.now)


def _ms(seconds: float) -> int:
    return round(seconds * 1000)
