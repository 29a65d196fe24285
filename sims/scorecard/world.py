"""Simulated hosts that run one small application each, through the public API of release 0.7.0."""

import logging
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any

import trio

from gossipgroups import (
    Config,
    Coordinator,
    EventStream,
    Majority,
    MemberCapabilitiesUpdated,
    MemberJoinedGroup,
    MemberLeftGroup,
    SeedsUnreachable,
    open_coordinator,
    run_shards,
)
from gossipgroups.testing import Line, SimulatedNetwork
from sims.ageing.coordinators import age_coordinators
from sims.ageing.past import NO_PAST, Past
from sims.scorecard.meter import MemberEvent, Meter

GROUP = "workers"
HOSTED_GROUP = "agents"
DELETED_GROUP = "batch"
"""The group that the visitors of a past have used."""
TOPIC = "ping"
SHARDS = 32
DETECTION_LIMIT = 30

Situation = Callable[["World"], Awaitable[None]]


@dataclass(frozen=True)
class Setup:
    """The network and the application."""

    size: int
    line: Line = field(default_factory=Line)
    config: Config = field(default_factory=Config.lan)
    padding: int = 0
    """Extra bytes in each member's capabilities."""
    has_job: bool = False
    majority: Majority | None = None
    past: Past = NO_PAST
    """What follows the start. Its residents are the hosts, in the order in which they are added."""


class World:
    """Hosts with one coordinator each. The first two are the seeds."""

    def __init__(self, network: SimulatedNetwork, nursery: trio.Nursery, setup: Setup) -> None:
        self.network = network
        self.setup = setup
        self.random = Random(network.seed)
        self.meter = Meter()
        self.nodes: dict[str, Coordinator] = {}
        self.down: set[str] = set()
        """Nodes that may rightly be reported as failed."""
        self.members: defaultdict[str, set[str]] = defaultdict(set)
        """The true members of each group."""
        self._nursery = nursery
        self._configs: dict[str, Config] = {}
        """The settings of each host."""
        self._hosted: defaultdict[str, list[str]] = defaultdict(list)
        self._senders: list[Coordinator] = []
        """Every node that has run during this situation."""
        self._stops: dict[str, tuple[trio.CancelScope, trio.Event]] = {}
        self._runs: Counter[int] = Counter()
        self.seeds = [self.add_host(), self.add_host()]

    async def measure(self, situation: Situation, window: float) -> Meter:
        """Play a situation, and observe it for at least `window` seconds."""
        self._senders = list(self.nodes.values())
        meter = self.meter = Meter(trio.current_time())
        datagrams, sent_bytes = self._total("sent"), self._total("sent_bytes")
        await situation(self)
        await trio.sleep_until(max(meter.began + window, trio.current_time() + window / 4))
        for name, node in self.nodes.items():
            wrong = [group for group, members in self.members.items() if _view(node, group) != members]
            meter.errors += [f"{name} has a wrong view of {group}" for group in wrong]
        if not self.nodes:
            meter.gaps.clear()  # nobody is meant to run the shards of a cluster that stops
        elif self.setup.has_job:
            for shard in range(SHARDS):
                self._count_run(shard, 0)
        meter.datagrams = self._total("sent") - datagrams
        meter.sent_bytes = self._total("sent_bytes") - sent_bytes
        self.meter = Meter()
        self.down -= self.nodes.keys()
        return meter

    def add_host(self) -> str:
        """Return the name of a new host, on which nothing runs yet."""
        index = len(self._configs)
        name, number = f"node-{index:03}", index + 1
        self._configs[name] = self.setup.past.config_of(index, self.setup.config)
        self.network.name(name, f"10.0.{number >> 8}.{number & 255}")
        return name

    async def age(self) -> None:
        """Take the running nodes through the past, which no meter records."""
        setup = self.setup
        await age_coordinators(self.network, setup.past, setup.config, [DELETED_GROUP], seeds=self.seeds)

    def pick(self, count: int = 1) -> list[str]:
        """Return random running nodes, which are not seeds unless there are too few others."""
        names = [name for name in sorted(self.nodes) if name not in self.seeds]
        return self.random.sample(names if len(names) >= count else sorted(self.nodes), count)

    def draw_capabilities(self) -> dict[str, object]:
        return {
            "url": "http://10.0.12.34:8080",
            "load": self.random.random(),
            "tags": "x" * self.setup.padding,
        }

    async def together(
        self, function: Callable[[str], Awaitable[None]], names: Iterable[str], spread: float = 0.0
    ) -> None:
        """Call `function` for each name, at random times within `spread` seconds."""

        async def later(name: str, delay: float) -> None:
            await trio.sleep(delay)
            await function(name)

        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(later, name, spread * self.random.random())

    async def start(self, name: str, *, joins: bool = True, **options: Any) -> None:
        """Open a coordinator and join the group. Both together count as one call."""
        began = trio.current_time()
        self.down.discard(name)
        if joins:
            self.meter.requested[MemberJoinedGroup, GROUP, name] = began
        await self._nursery.start(self._run_host, name, joins, {"seeds": self.seeds, **options})
        self.meter.returns.append(trio.current_time() - began)

    async def stop(self, name: str) -> None:
        began = trio.current_time()
        scope, ended = self._stops[name]
        self._remove(name)
        scope.cancel()
        await ended.wait()
        self.meter.returns.append(trio.current_time() - began)

    def kill(self, name: str, *, silent: bool = False) -> None:
        self._remove(name)
        self.down.add(name)
        self.network.crash(name, silent=silent)

    async def wait_until_dropped(self, names: Collection[str]) -> None:
        """Wait until no other node has these in its view, or for `DETECTION_LIMIT` probe periods."""
        period = self.setup.config.probe_period
        others = [node for name, node in self.nodes.items() if name not in names]
        with trio.move_on_after(DETECTION_LIMIT * period):
            while any(_view(node, GROUP).intersection(names) for node in others):
                await trio.sleep(period / 4)

    async def join(self, name: str, group: str) -> None:
        self.members[group].add(name)
        call = self.nodes[name].join_group(group, self.draw_capabilities(), create=True)
        await self._time_call(MemberJoinedGroup, group, name, call)

    async def host_member(self, name: str) -> None:
        """Add a hosted member to a node."""
        member = f"{name}/{len(self._hosted[name])}"
        self._hosted[name].append(member)
        self.members[HOSTED_GROUP].add(member)
        call = self.nodes[name].join_group(
            HOSTED_GROUP, self.draw_capabilities(), create=True, member_id=member
        )
        await self._time_call(MemberJoinedGroup, HOSTED_GROUP, member, call)

    async def leave(self, name: str, group: str) -> None:
        self.members[group].discard(name)
        await self._time_call(MemberLeftGroup, group, name, self.nodes[name].leave_group(group))

    async def update(self, name: str) -> None:
        call = self.nodes[name].update_capabilities(GROUP, self.draw_capabilities())
        await self._time_call(MemberCapabilitiesUpdated, GROUP, name, call)

    async def run_shard(self, shard: int) -> None:
        self._count_run(shard, 1)
        try:
            await trio.sleep_forever()
        finally:
            self._count_run(shard, -1)

    def on_log(self, record: logging.LogRecord) -> None:
        """Count failures from the log, because it continues after a stopping node's events have ended."""
        if record.levelno >= logging.WARNING:
            self.meter.warnings.append(record.getMessage())
        elif "dead or unreachable" in record.msg and vars(record)["node"] not in self.down:
            self.meter.failed.append(record.getMessage())

    async def _time_call(self, kind: type[MemberEvent], group: str, name: str, call: Awaitable[bool]) -> None:
        began = self.meter.requested[kind, group, name] = trio.current_time()
        self.meter.converged.append(await call)
        self.meter.returns.append(trio.current_time() - began)

    def _remove(self, name: str) -> None:
        self.nodes.pop(name, None)
        for group, members in self.members.items():
            for member in members & {name, *self._hosted[name]}:
                members.discard(member)
                self.meter.requested[MemberLeftGroup, group, member] = trio.current_time()

    async def _run_host(
        self, name: str, joins: bool, options: dict[str, Any], task_status: trio.TaskStatus[None]
    ) -> None:
        scope, ended = self._stops[name] = trio.CancelScope(), trio.Event()
        try:
            await self.network.run(name, self._run_program, name, joins, options, scope, task_status.started)
        except SeedsUnreachable as error:
            self.meter.errors.append(repr(error))
            task_status.started()
        finally:
            ended.set()

    async def _run_program(
        self,
        name: str,
        joins: bool,
        options: dict[str, Any],
        scope: trio.CancelScope,
        started: Callable[[], None],
    ) -> None:
        expected = self.members[GROUP] & self.nodes.keys()
        async with open_coordinator(name, bind="0.0.0.0:7946", config=self._configs[name], **options) as node:
            self._senders.append(node)
            lacking = (expected & self.members[GROUP]) - _view(node, GROUP)
            if lacking and not options.get("start_alone"):
                self.meter.errors.append(f"{name} opened without {len(lacking)} members")
            async with node.events(buffer=100_000) as events, trio.open_nursery() as tasks:
                tasks.start_soon(self._watch, events)
                node.answer(GROUP, TOPIC, lambda *_: name)
                if joins:
                    self.meter.converged.append(
                        await node.join_group(GROUP, self.draw_capabilities(), create=True)
                    )
                    self.members[GROUP].add(name)
                if joins and self.setup.has_job:
                    node.answer_owner(GROUP, TOPIC, lambda *_: name)
                    run = partial(run_shards, majority=self.setup.majority)
                    tasks.start_soon(run, node, GROUP, SHARDS, self.run_shard)
                self.nodes[name] = node
                started()
                with scope:
                    await trio.sleep_forever()
                tasks.cancel_scope.cancel()

    async def _watch(self, events: EventStream) -> None:
        opened = trio.current_time()
        async for event in events:
            if isinstance(event, MemberEvent):
                self.meter.record_event(event, opened, trio.current_time())

    def _count_run(self, shard: int, change: int) -> None:
        self.meter.record_runs(shard, self._runs[shard], trio.current_time())
        self._runs[shard] += change

    def _total(self, counter: str) -> int:
        return sum(node.stats()[counter] for node in self._senders)


def _view(node: Coordinator, group: str) -> set[str]:
    return set(node.get_members(group)) if group in node.get_groups() else set()
