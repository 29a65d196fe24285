"""A cluster of coordinators on a simulated network, and a record of their events."""

from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager
from typing import Any

import trio
import trio.testing

import gossipgroups as gg
from gossipgroups import Config, Coordinator, Status, open_coordinator
from gossipgroups.testing import Line, SimulatedNetwork
from gossipgroups.testing.latency import Uniform
from tests.support.waiting import address_of, eventually

LAN = Config.lan()
LINK = Line(latency=Uniform(0.0005, 0.001))


async def wait_for(condition: Callable[[], object], what: object) -> None:
    """Wait for a condition, for at most a minute of virtual time."""
    await eventually(condition, what, limit=60.0, pause=0.02)


class Cluster:
    """Numbered coordinators on a simulated network. Coordinator n has the address 10.0.0.n."""

    def __init__(self, network: SimulatedNetwork, running: trio.Nursery, background: trio.Nursery) -> None:
        self.network = network
        self.started: list[Coordinator] = []
        self.recorders: dict[Coordinator, EventRecorder] = {}
        self._running = running
        self._background = background
        self._over = trio.Event()

    async def start(self, number: int, *seeds: int, name: str = "", **settings: Any) -> Coordinator:
        """Run a coordinator until the test ends, and record its events."""
        settings = {"config": LAN} | settings
        opening = open_coordinator(
            name or f"host-{number}",
            bind=f"10.0.0.{number}:7946",
            seeds=[f"10.0.0.{seed}:7946" for seed in seeds],
            **settings,
        )
        coordinator: Coordinator = await self._running.start(self._run, opening)
        self.started.append(coordinator)
        self.recorders[coordinator] = EventRecorder()
        await self._background.start(self.recorders[coordinator].watch, coordinator)
        return coordinator

    async def _run(
        self,
        opening: AbstractAsyncContextManager[Coordinator],
        task_status: trio.TaskStatus[Coordinator],
    ) -> None:
        async with opening as coordinator:
            task_status.started(coordinator)
            await self._over.wait()

    def stop(self) -> None:
        """Stop all coordinators gracefully."""
        self._over.set()

    async def start_all(self, count: int, **settings: Any) -> list[Coordinator]:
        """Start coordinators 1 to `count`, with the first as their only seed."""
        return [await self.start(number, 1, **settings) for number in range(1, count + 1)]

    def cut(self, sources: Iterable[int], targets: Iterable[int], both_ways: bool = True) -> None:
        """Drop all datagrams from `sources` to `targets`."""
        for a in sources:
            for b in targets:
                self.network.cut(f"10.0.0.{a}", f"10.0.0.{b}", both=both_ways)

    def crash(self, coordinator: Coordinator) -> None:
        """Crash a coordinator silently, so that only timeouts can reveal it."""
        self.network.crash(address_of(coordinator), silent=True)
        self.started.remove(coordinator)

    async def converge(self, what: str) -> None:
        """Wait until the state and the events of all running coordinators agree."""
        await wait_for(self._agree, lambda: (what, [view_of(node) for node in self.started]))

    def _agree(self) -> bool:
        views = [view_of(node) for node in self.started]
        views += [self.recorders[node].members for node in self.started]
        return all(view == views[0] for view in views)


def view_of(coordinator: Coordinator) -> dict[str, frozenset[str]]:
    """Return the current members of every group."""
    return {group: coordinator.get_members(group) for group in coordinator.get_groups()}


class EventRecorder:
    """Records a coordinator's events, checks that joins and leaves alternate, and rebuilds its view.

    Groups and members that predate the subscription may be reported once more.
    """

    def __init__(self) -> None:
        self.events: list[gg.Event] = []
        self.members: dict[str, frozenset[str]] = {}
        self._initial: set[object] = set()

    async def watch(self, coordinator: Coordinator, task_status: trio.TaskStatus[None]) -> None:
        async with coordinator.events() as events:
            self.members = view_of(coordinator)
            self._initial = {
                *self.members,
                *((group, member) for group, members in self.members.items() for member in members),
            }
            task_status.started()
            async for event in events:
                self.events.append(event)
                self._add(event)

    def _add(self, event: gg.Event) -> None:
        match event:
            case gg.GroupCreated(group):
                assert group not in self.members or group in self._initial, event
                self._initial.discard(group)
                self.members.setdefault(group, frozenset())
            case gg.GroupDeleted(group):
                assert self.members.pop(group) == frozenset(), event
            case gg.MemberJoinedGroup(group, _, member):
                assert member not in self.members[group] or (group, member) in self._initial, event
                self._initial.discard((group, member))
                self.members[group] |= {member}
            case gg.MemberLeftGroup(group, _, member, _):
                assert member in self.members[group], event
                self._initial.discard((group, member))
                self.members[group] -= {member}

    def group_events(self, group: str) -> list[gg.Event]:
        return [
            event for event in self.events if isinstance(event, gg.GroupEvent) and event.group_id == group
        ]

    def node_events(self, name: str) -> list[type[gg.Event]]:
        return [
            type(event) for event in self.events if isinstance(event, gg.NodeEvent) and event.name == name
        ]


def member_events(recorder: EventRecorder, member: str) -> list[gg.MemberJoinedGroup | gg.MemberLeftGroup]:
    """Return the recorded joins and leaves of a member of "workers"."""
    return [
        event
        for event in recorder.group_events("workers")
        if isinstance(event, gg.MemberJoinedGroup | gg.MemberLeftGroup) and event.member_id == member
    ]


def statuses(coordinator: Coordinator) -> dict[str, Status]:
    return {node.name: node.status for node in coordinator.nodes()}
