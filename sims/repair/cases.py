"""Describes replicas that differ, and the network over which they are repaired."""

import random
from dataclasses import dataclass
from math import exp, log
from typing import Literal, get_args

from gossipgroups.config import Config
from gossipgroups.protocol.anti_entropy import HASHES_PER_MESSAGE
from gossipgroups.protocol.ids import MAX_NAME
from gossipgroups.protocol.registers import MAX_CAPABILITIES
from gossipgroups.testing import Constant, Line

Change = Literal["join", "update", "leave"]
CHANGES: tuple[Change, ...] = get_args(Change)
MAX_REGISTERS = 20_000
MIN_ID_BYTES = 8
MIN_CAPABILITIES = 4

STEADY = Line(latency=Constant(0.0005))
"""A burst of datagrams arrives together, and is read in one turn."""
SHORT_QUEUE = STEADY.but(bandwidth=12.5e6, queue=12_000)
"""A link of 100 Mbit/s that drops the end of every full reply."""
DISTANT = Line(latency=Constant(0.15))
LINES = {
    "steady": STEADY,
    "jitter": Line(),
    "short queue": SHORT_QUEUE,
    "10 % loss": STEADY.but(loss=0.1),
    "80 ms": Line(latency=Constant(0.04)),
    "300 ms": DISTANT,
}
"""The links between all nodes. Times are round trips."""


@dataclass(frozen=True, slots=True)
class Case:
    """The last node is on one side, and the others on the other. Members are hosted by the first and last."""

    members: int
    changed: int
    """How many of the members have changed without the other side's knowledge."""
    changes: tuple[Change, ...] = ("update",)
    """The changed members take turns among these."""
    writers: Literal["first", "last", "both"] = "both"
    """The nodes whose members have changed."""
    capability_bytes: int = MIN_CAPABILITIES
    id_bytes: int = MIN_ID_BYTES
    """The length of member ids and of group ids."""
    has_own_groups: bool = False
    """Whether each member has its own group, which its join creates. Otherwise, they share one."""
    claims: int = 0
    """How many of the members are claims of jobs, which are in hidden groups."""
    nodes: int = 2
    is_start: bool = False
    """Whether the last node is a new process. The first then hosts all members, and all changes are joins.

    The new process already has the unchanged members, as it would in the middle of a download.
    """
    cut: float = 0.0
    """Seconds for which the sides have been apart. After a few, they have declared each other dead."""
    line: str = "steady"
    preset: Literal["lan", "wan"] = "lan"
    has_keys: bool = False
    seed: int = 1

    @property
    def config(self) -> Config:
        """The nodes' settings. TCP connections carry no state, so they are disabled."""
        config = Config.wan() if self.preset == "wan" else Config.lan()
        return config.but(connections=0)


def draw(seed: int, max_registers: int = MAX_REGISTERS) -> Case:
    """Return a random case. Each size favours its limits, and the points at which a reply is full."""
    rng = random.Random(f"repair {seed}")
    has_own_groups = rng.random() < 0.5
    registers = min(_draw_registers(rng), max_registers)
    members = max(1, registers // 2) if has_own_groups else registers
    is_start = rng.random() < 1 / 3
    most = rng.randint((members + 1) // 2, members)
    changed = rng.choice((1, _log_uniform(rng, 1, members), most, most, members, members))
    if is_start and rng.random() < 0.5:
        changed = members
    return Case(
        members=members,
        changed=changed,
        changes=rng.choice((("join",), ("update",), rng.choice((("leave",), CHANGES)))),
        writers=rng.choice(("first", "last", "both", "both")),
        capability_bytes=_draw_length(rng, MIN_CAPABILITIES, MAX_CAPABILITIES),
        id_bytes=_draw_length(rng, MIN_ID_BYTES, MAX_NAME),
        has_own_groups=has_own_groups,
        claims=rng.choice((0, 0, 0, members // 10, members // 2)),
        nodes=rng.choice((2, 2, 2, 3, 4)),
        is_start=is_start,
        cut=0.0 if is_start else rng.choice((0.0, 0.0, 15.0)),
        line=rng.choice(("steady", "short queue", rng.choice(tuple(LINES)))),
        preset=rng.choice(("lan", "lan", "lan", "wan")),
        has_keys=rng.random() < 0.3,
        seed=seed,
    )


def _draw_registers(rng: random.Random) -> int:
    full_listing = HASHES_PER_MESSAGE * Config.lan().repair_datagrams
    # The bounds of the intervals take a twentieth of a listing.
    near_full_listing = round(full_listing * rng.uniform(0.9, 0.97))
    return rng.choice((_log_uniform(rng, 1, 300), _log_uniform(rng, 300, MAX_REGISTERS), near_full_listing))


def _draw_length(rng: random.Random, shortest: int, longest: int) -> int:
    return rng.choice((shortest, rng.randint(shortest, longest), longest))


def _log_uniform(rng: random.Random, least: int, most: int) -> int:
    return round(exp(rng.uniform(log(least), log(most))))
