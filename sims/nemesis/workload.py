"""What every worker does. It uses only the public API, and records all that it does and sees.

The workload is written once, as coroutines. trio and asyncio run them as tasks. For the blocking API, each
runs in a thread, where no `await` ever suspends.
"""

import itertools
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack, suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import gossipgroups
from sims.nemesis.journal import TICK, Journal
from sims.nemesis.settings import (
    CALM_FILE,
    CHURN,
    DIRECTORY,
    GROUPS,
    KEYED,
    MAJORITY,
    MAX_CLEANUP,
    PAIRED,
    PARTS,
    PLAIN,
    SHARDS,
    TEMPORARY,
    WORK,
    Part,
    Role,
    Settings,
)
from sims.nemesis.store import Rejected, Store

Task = Callable[..., Coroutine[Any, Any, Any]]
MemberEvent = (
    gossipgroups.MemberJoinedGroup | gossipgroups.MemberCapabilitiesUpdated | gossipgroups.MemberLeftGroup
)

LEAVE_CHANCE = {WORK: 0.05, CHURN: 0.4, TEMPORARY: 0.7}
HOSTED_LEAVE_CHANCE = 0.4
HOSTED_SLOWDOWN = 2
"""How many times longer a hosted member rests between changes, which limits the load on the machine."""
FAILURE_CHANCE = 0.03
TIMEOUTS = 0.3, 1, 3, 8
WRITE_INTERVAL = 0.5
LOAD_WARNING = 8
"""Seconds from which the library warns of a load. Only the fault `slow_load` makes one that long."""


class Planned(Exception):
    """A handler fails because its request says so."""


class Workload(ABC):
    """The tasks of one worker. A subclass adapts them to one API."""

    coordinator: gossipgroups.Coordinator | gossipgroups.BlockingCoordinator
    max_callback = 0.27
    """The longest time that a directory's callback takes, relative to `pace`. Events then queue up often, but
    the backlog does not keep growing."""

    def __init__(self, folder: Path, settings: Settings, role: Role) -> None:
        self.folder, self.settings, self.role = folder, settings, role
        self.journal = Journal(folder, role.id)
        self.config = gossipgroups.Config.lan().but(**settings.config)
        self._random = Random(f"{settings.seed} {role.id}")
        self._numbers = itertools.count(1)
        self._shares = {
            job: gossipgroups.Share(needs_state=True, max_moves=settings.max_moves, warn_after=LOAD_WARNING)
            for job in SHARDS
            if role.has_jobs
        }
        self._drained = {job: threading.Event() for job in self._shares}

    @abstractmethod
    def run(self) -> None:
        """Start a coordinator, and run `tasks` until SIGTERM."""

    @abstractmethod
    async def sleep(self, seconds: float) -> None: ...

    async def clean_up(self, seconds: float) -> None:
        """Sleep in a task that has been cancelled."""
        await self.sleep(seconds)

    def as_callback(self, task: Task) -> Callable[..., Any]:
        """Return a coroutine function in the form that this API calls."""
        return task

    async def enter(self, stack: AsyncExitStack, block: gossipgroups.Membership) -> None:
        """Enter a block in the way of this API."""
        await stack.enter_async_context(block)

    @abstractmethod
    async def result(self, request: Any) -> Any:
        """Return the result of a call of the coordinator."""

    @abstractmethod
    async def call_job(self, job: str, **options: Any) -> None:
        """Have the library call `run_part` for this worker's parts of a job, until they are drained."""

    @abstractmethod
    async def call_periodic_job(self) -> None:
        """Have the library call `run_tick` for the ticks that this worker gets."""

    @abstractmethod
    async def follow_events(self) -> None:
        """Pass every event to `record_event`."""

    @abstractmethod
    async def follow_views(self) -> None:
        """Pass every view of CHURN to `record_view`."""

    def register(self) -> None:
        """Register the callbacks, and a handler that calls `serve`."""
        handler = self.as_callback(self.serve)
        for group in GROUPS:
            self.coordinator.watch_join_group(group, partial(self.record_event, kind="callback"))
            self.coordinator.watch_leave_group(group, partial(self.record_event, kind="callback"))
            self._keep_directories(group)
        self.coordinator.answer(WORK, "ask", handler)
        name = self.role.hosted_name
        self.coordinator.answer(
            WORK, "ask", self.as_callback(partial(self.serve, member=name)), member_id=name
        )
        self.coordinator.answer_owner(WORK, "route", handler, needs_state=True)

    def tasks(self) -> list[Task]:
        """Record the coordinator's start, and return the tasks to run."""
        self.journal.write("started", node=self.coordinator.node.node_id.hex())
        return [
            self.follow_events,
            self.follow_views,
            partial(self.journal.record_stalls, self.sleep),  # not in `_poll`, because getters can block
            self._poll,
            self._ask,
            *(partial(self._change, group) for group in GROUPS if group != WORK or self.role.has_jobs),
            *(partial(self._host, group) for group in GROUPS),
            *(partial(task, job) for task in (self._take_part, self._route) for job in self._shares),
            *([self.call_periodic_job] if self.role.has_jobs else []),
        ]

    def _new_id(self) -> str:
        return f"{self.role.id}/{next(self._numbers)}"

    # Membership.

    def _keep_directories(self, group: str) -> None:
        self.coordinator.watch_group(group, self.as_callback(partial(self._apply_slowly, DIRECTORY, {})))
        members: dict[str, object] = {}
        # trio cannot watch before the start, and only `watch_group` reports the members found by then.
        if isinstance(self.coordinator, gossipgroups.Coordinator):
            with suppress(gossipgroups.GroupNotCreated):
                members.update(self.coordinator.get_members_with_capabilities(group))
            self.journal.write(PAIRED, group=group, member=None, members=members)
        callback = self.as_callback(partial(self._apply_slowly, PAIRED, members))
        self.coordinator.watch_join_group(group, callback)
        self.coordinator.watch_leave_group(group, callback)

    async def _apply_slowly(self, kind: str, members: dict[str, object], event: MemberEvent) -> None:
        """Change a directory after a delay, in which a later callback must not overtake this one."""
        await self.sleep(self.max_callback * self.settings.pace * self._random.choice([0, 0, 0.05, 1]))
        if isinstance(event, gossipgroups.MemberLeftGroup):
            members.pop(event.member_id, None)
        else:
            members[event.member_id] = event.capabilities
        self.record_event(event, kind, members=members)

    def record_event(self, event: gossipgroups.Event, kind: str = "event", **fields: object) -> None:
        self.journal.write(
            kind,
            type=type(event).__name__,
            group=getattr(event, "group_id", None),
            member=getattr(event, "member_id", None),
            value=getattr(event, "capabilities", None),
            converged=getattr(event, "converged", None),
            reason=getattr(event, "reason", None),
            node=getattr(event, "node_id", b"").hex() or None,
            **fields,
        )

    def record_view(self, view: gossipgroups.View) -> None:
        changes = {"joined": sorted(view.joined), "left": sorted(view.left)}
        self.journal.write("view", members=dict(view.capabilities), converged=view.converged, **changes)

    async def _poll(self) -> None:
        """Record the getters whenever they change, and at least once a second."""
        recorded, recorded_at = None, 0.0
        while True:
            began, state = time.monotonic(), await self._read()
            if state != recorded or began > recorded_at + 1:
                self.journal.write("read", began=began, **state)
                recorded, recorded_at = state, began
            await self.sleep(TICK)

    async def _read(self) -> dict[str, object]:
        alive, groups = self._alive_nodes(), {}
        for group in GROUPS:
            with suppress(gossipgroups.GroupNotCreated):
                groups[group] = await self.result(self.coordinator.get_members_with_capabilities(group))
        return {
            "groups": groups,
            "alive": sorted(alive & self._alive_nodes()),
            "runners": {
                job: gossipgroups.runners(self.coordinator, WORK, SHARDS[job], key=job)
                for job in (PLAIN, MAJORITY)
            },
            "ready": [job for job, share in self._shares.items() if share.is_ready],
        }

    def _alive_nodes(self) -> set[str]:
        return {node.node_id.hex() for node in self.coordinator.nodes() if str(node.status) == "alive"}

    async def _change(self, group: str) -> None:
        """Keep changing a group until the calm. Every worker with jobs ends as a member of WORK."""
        is_member, random = False, self._random
        while not (self.folder / CALM_FILE).exists() or (group == WORK and not is_member):
            if is_member:
                action = "leave" if random.random() < LEAVE_CHANCE[group] else "update"
            else:
                action = random.choice(["join", "delete", "evict", "evict"]) if group == TEMPORARY else "join"
            if action == "evict":
                await self._evict(group)
            else:
                outcome = await self._operate(group, action)
                has_written = action in ("join", "update") and isinstance(outcome, bool)
                is_member = has_written or outcome == "MemberAlreadyJoined"
            await self._rest()

    async def _rest(self, slowdown: float = 1) -> None:
        await self.sleep(slowdown * self.settings.pace * self._random.choice([0, 0.02, 1, 2, 4]))

    async def _host(self, group: str) -> None:
        """Host a member in one block after another. A block that is open at the calm stays open."""
        while not (self.folder / CALM_FILE).exists():
            async with AsyncExitStack() as stack:
                await self._run_block(stack, group)
            await self._rest(HOSTED_SLOWDOWN)

    async def _run_block(self, stack: AsyncExitStack, group: str) -> None:
        name, number = self.role.hosted_name, next(self._numbers)
        record = partial(self._record_operation, group=group, target=None, member=name)
        block = self.coordinator.membership(group, [self.role.id, number], member_id=name)

        async def join() -> bool:
            await self.enter(stack, block)
            return block.converged

        async def update() -> Any:
            return await self.result(
                self.coordinator.update_capabilities(group, [self.role.id, number], member_id=name)
            )

        async def leave() -> bool:
            await stack.aclose()
            await self.result(self.coordinator.settle(group))  # the exit does not wait for its leave
            return False  # nor does it claim convergence

        if isinstance(await record(join, number, action="join"), str):
            return
        while True:
            await self._rest(HOSTED_SLOWDOWN)
            if (self.folder / CALM_FILE).exists():
                continue
            number = next(self._numbers)
            if block.reason or self._random.random() < HOSTED_LEAVE_CHANCE:
                break
            await record(update, number, action="update")
        self.journal.write("block", group=group, reason=block.reason)
        await record(leave, number, action="leave")

    async def _evict(self, group: str) -> None:
        with suppress(gossipgroups.GroupNotCreated):
            if others := await self.result(self.coordinator.get_members(group)) - {self.role.name}:
                await self._operate(group, "evict", self._random.choice(sorted(others)))

    async def _operate(self, group: str, action: str, target: str | None = None) -> bool | str:
        number = next(self._numbers)
        value = [self.role.id, number]  # unique, so that every reading names the operation that it shows
        calls: dict[str, Callable[[], object]] = {
            "join": lambda: self.coordinator.join_group(group, value, create=True),
            "update": lambda: self.coordinator.update_capabilities(group, value),
            "leave": lambda: self.coordinator.leave_group(group),
            "evict": lambda: self.coordinator.leave_group(group, target),
            "delete": lambda: self.coordinator.delete_group(group),
        }
        return await self._record_operation(
            lambda: self.result(calls[action]()), number, group=group, action=action, target=target
        )

    async def _record_operation(
        self, call: Callable[[], Awaitable[bool]], number: int, **fields: object
    ) -> bool | str:
        """Return whether an operation converged, or the name of its error."""
        self.journal.write("invoke", number=number, **fields)
        try:
            outcome: bool | str = await call()
        except gossipgroups.CoordinatorClosed:
            raise
        except gossipgroups.GossipError as error:
            outcome = type(error).__name__
        self.journal.write("return", number=number, outcome=outcome)
        return outcome

    # Jobs.

    async def _take_part(self, job: str) -> None:
        settings = self.settings
        options: dict[str, object] = {"share": self._shares[job]}
        if job == MAJORITY:
            options["majority"] = gossipgroups.Majority(
                settings.max_callers, settings.lease, settings.cleanup
            )
        await self.call_job(job, key=job, **options)
        self.journal.write("drained", job=job)
        self._drained[job].set()

    def drain(self, wait: float, deadline: float) -> None:
        """Drain every job, and block until the calls have returned."""
        for share in self._shares.values():
            share.drain(wait, deadline=deadline)
        self.journal.write("drain", wait=wait, deadline=deadline)
        for drained in self._drained.values():
            drained.wait()

    async def run_part(self, job: str, part: Part, stop: threading.Event | None = None) -> None:
        """Load a shard or key, and write to its store until it is cancelled or rejected."""
        run, token = self._new_id(), gossipgroups.fencing_token()
        self.journal.write("run", run=run, job=job, part=part, token=token)
        store, is_rejected = Store(self.folder / "store" / f"{job}-{part}"), False
        loaded_at, is_loaded = time.monotonic() + self._random.uniform(0, self.settings.max_load), False
        try:
            while True:
                store.write(token)
                if not is_loaded and time.monotonic() >= loaded_at and not Path(self.role.slow_file).exists():
                    self.journal.write("loaded", run=run)
                    gossipgroups.share_state(run)
                    is_loaded = True
                if stop is None:
                    await self.sleep(WRITE_INTERVAL)
                elif stop.wait(WRITE_INTERVAL):
                    return
        except Rejected:
            is_rejected = True
            raise
        finally:
            store.close()
            self.journal.write("ending", run=run, is_rejected=is_rejected)
            try:
                await self.clean_up(MAX_CLEANUP * self._random.choice([0, 0.5, 1]))
            finally:  # in asyncio, a job that has raised can still be cancelled during its cleanup
                self.journal.write("ended", run=run)

    async def run_tick(self, tick: datetime, stop: threading.Event | None = None) -> None:
        """Record the start of a periodic run, and its end unless it is cancelled."""
        run = self._new_id()
        self.journal.write("tick", run=run, tick=tick.timestamp())
        await self.sleep(MAX_CLEANUP * self._random.choice([0, 0.5, 1]))
        if stop is None or not stop.is_set():
            self.journal.write("ticked", run=run)

    # Requests.

    async def serve(
        self, sender: str, value: Any, target: gossipgroups.Target | None = None, *, member: str | None = None
    ) -> list[str]:
        """Handle a request of `ask` or `ask_owner`. `member` is set for a hosted member."""
        request = value["request"]
        run, token = (None, None) if target is None else (target.state, target.fencing_token)
        self.journal.write("serve", request=request, run=run, token=token, member=member)
        try:
            await self.sleep(value["seconds"])
            if value["fails"]:
                raise Planned
            return [request, self.role.id]
        finally:
            self.journal.write("served", request=request)

    def _begin_request(
        self, job: str | None = None, part: Part | None = None
    ) -> tuple[dict[str, Any], float]:
        """Record a new request, and return its value and timeout."""
        value = {
            "request": self._new_id(),
            "seconds": self._random.choice([0, 0, 0.01, 0.1, 0.6]),
            "fails": self._random.random() < FAILURE_CHANCE and not self.settings.is_graceful,
        }
        # A request that expires before its handler starts deserves a warning.
        timeout = max(TIMEOUTS) if self.settings.is_graceful else self._random.choice(TIMEOUTS)
        self.journal.write("ask", job=job, part=part, timeout=timeout, **value)
        return value, timeout

    async def _route(self, job: str) -> None:
        while True:
            part = self._random.choice(PARTS[job])
            value, timeout = self._begin_request(job, part)
            where: dict[str, Any] = {"shard_key" if job == KEYED else "shard": part, "key": job}
            record = partial(self.journal.write, "asked", request=value["request"])
            try:
                reply = await self.result(
                    self.coordinator.ask_owner(WORK, "route", value, timeout=timeout, **where)
                )
                record(outcomes=[(None, reply)], may_have_run=True)
            except gossipgroups.AskFailed as error:
                record(outcomes=[(None, error.outcome)], may_have_run=error.may_have_run, text=str(error))
            await self.sleep(self._random.uniform(0, 2 * self.settings.pace))

    async def _ask(self) -> None:
        while True:
            await self.sleep(self._random.uniform(0, 8 * self.settings.pace))
            value, timeout = self._begin_request()
            outcomes = []
            with suppress(gossipgroups.GroupNotCreated):
                replies = await self.result(self.coordinator.ask(WORK, "ask", value, timeout=timeout))
                outcomes = [*replies.values.items(), *replies.failed.items()]
            self.journal.write("asked", request=value["request"], outcomes=outcomes, may_have_run=True)
