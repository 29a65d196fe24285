"""Records the requests of one schedule, and the guarantees that they break."""

import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import Any

import trio

import gossipgroups as gg
from sims.ageing.past import NO_PAST, Past

HOSTS = ("a", "b", "c")
SHARDS, TIMEOUT = 3, 8.0
WORK = (0.0, 0.0, 0.05, 0.6, 1.5)
"""Seconds that a handler may take."""
Value = list[Any]
"""A request's number, the seconds that its handler works, and the depth of its nested requests."""


@dataclass
class Ledger:
    """Records one run, and the rules that it breaks. A process is identified by its coordinator's node id."""

    seed: int
    broken: list[str] = field(default_factory=list)
    tally: Counter[str] = field(default_factory=Counter)
    absent: set[str | None] = field(default_factory=set)
    """Hosts that the schedule wants out of the group."""
    is_calm: bool = False
    open_calls: int = 0
    recovered: set[int] = field(default_factory=set)
    past: Past = NO_PAST
    is_ageing: bool = False
    """Whether the programs must wait for the end of the past before they join the group."""

    def __post_init__(self) -> None:
        self.random, self._numbers = Random(self.seed), count()
        self._running: set[tuple[str, int | None]] = set()
        self._serving: defaultdict[int | None, list[str]] = defaultdict(list)
        self._handled: dict[int, str] = {}
        self._not_run: set[int] = set()

    @property
    def is_graceful(self) -> bool:
        return self.seed % 2 == 0

    @property
    def keeps_asking(self) -> bool:
        return len(self.recovered) < SHARDS

    @property
    def has_hung_key(self) -> bool:
        return self.seed % 4 == 3

    def config_of(self, host: str) -> gg.Config:
        return self.past.config_of(HOSTS.index(host), gg.Config.lan())

    def nested_value(self, value: Any, target: gg.Target | None) -> Value | None:
        """Return the value of the request that a handler sends after its work, if it sends one."""
        if target is None or value[2] == 0 or value[1] > 1:
            return None
        self.tally["nested"] += 1
        return [next(self._numbers), self.random.choice(WORK[:-1]), value[2] - 1]

    def require(self, rule: str, condition: bool, text: str) -> None:
        if not condition:
            self.broken.append(f"{rule}: {text}")

    @contextmanager
    def job(self, process: str, shard: int) -> Iterator[None]:
        self._running.add((process, shard))
        try:
            yield
        finally:
            self._running.discard((process, shard))

    @contextmanager
    def handler(self, process: str, number: int, target: gg.Target | None = None) -> Iterator[None]:
        self.require("once", number not in self._handled, f"request {number} ran twice")
        self.require("outcome", number not in self._not_run, f"request {number} ran after its refusal")
        self._handled[number] = process
        if target is None:
            yield
            return
        shard, serving = target.shard, self._serving[target.shard]
        is_owner = (process, shard) in self._running and shard == gg.shard_of(target.shard_key, SHARDS)
        self.require(
            "owner", is_owner and target.shard_key == number, f"request {number} reached a non-owner"
        )
        if self.is_graceful:
            self.require("handover", set(serving) <= {process}, f"two processes served shard {shard}")
        serving.append(process)
        try:
            yield
            if self.is_graceful:
                self.require("handover", (process, shard) in self._running, f"shard {shard} ended too early")
        finally:
            serving.remove(process)

    @contextmanager
    def judging(self, number: int) -> Iterator[None]:
        """Check the failure of a routed request, and suppress it."""
        try:
            yield
        except gg.AskFailed as error:
            self.tally[error.outcome] += 1
            self.require("lost", not self.is_graceful, f"request {number}: {error}")
            self.require("neighbours", "handler hangs" not in error.detail, f"request {number}: {error}")
            self._check_refusal(number, not error.may_have_run)

    @contextmanager
    def call(self, work: Sequence[float]) -> Iterator[tuple[Value, list[object]]]:
        """Yield the value of a routed request, and a list for its reply."""
        number, was_calm, began = next(self._numbers), self.is_calm, now()
        replies: list[object] = []
        depths = (0, 0, 1, 2) if any(work) else (0,)
        self.open_calls += 1
        with self.judging(number):
            yield [number, self.random.choice(work), self.random.choice(depths)], replies
            self.tally["answered"] += 1
            self.require(
                "outcome", replies == [[number, self._handled.get(number)]], f"{number} got {replies}"
            )
            if was_calm:
                self.recovered.add(gg.shard_of(number, SHARDS))
        self.open_calls -= 1
        self.require("outcome", now() - began < TIMEOUT + 0.01, f"request {number} outlasted its timeout")

    @contextmanager
    def plain_call(self) -> Iterator[tuple[Value, str, list[gg.Replies]]]:
        """Yield the value and the recipient of a plain request, and a list for its `Replies`."""
        number, member = next(self._numbers), self.random.choice(HOSTS[1:])
        results: list[gg.Replies] = []
        yield [number, self.random.choice(WORK)], member, results
        if failure := results[0].failed.get(member):
            self._check_refusal(number, failure == "busy" or self.is_graceful, "lost")

    def _check_refusal(self, number: int, has_not_run: bool, rule: str = "outcome") -> None:
        if has_not_run:
            self._not_run.add(number)
            self.require(rule, number not in self._handled, f"request {number} ran, but failed")


def now() -> float:
    return time.monotonic() if not trio.lowlevel.in_trio_run() else trio.current_time()
