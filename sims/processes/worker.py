"""A benchmark worker that runs coordinators and serves JSON-lines requests on standard input.

    in   {"id": 7, "do": "join", "name": "node-003"}
    out  {"id": 7, "called": 81.20, "returned": 81.21}            or {"id": 7, "error": "…"}
    out  {"records": [["node-001", "joined", "node-003", 81.208, true], …]}

Timestamps use the machine-wide CLOCK_MONOTONIC and are taken at API calls and in callbacks. The worker exits
on EOF, so it never outlives its parent.
"""

import json
import os
import resource
import sys
import time
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from math import ceil
from pathlib import Path
from secrets import token_hex
from typing import Any

import trio

import gossipgroups
from gossipgroups import Coordinator, MemberJoinedGroup, MemberLeftGroup, NodeFailed, NodeSuspected
from gossipgroups.config import PRESETS
from gossipgroups.protocol.ids import NODE_ID_BYTES, NodeId
from gossipgroups.protocol.registers import REGISTER_CACHE, MembershipRegister, decode_register

GROUP = "workers"
POLL = 0.01
"""Seconds between polls of a coordinator that is still discovering peers."""
MEMBERS_POLL = 0.25
"""Seconds between reads of a group that may be large."""
BATCHING = 0.02
"""Seconds for which records are batched, so that output does not delay callbacks."""
JOIN_TIMEOUT = 300.0
NO_CAPABILITIES = b"\xc0"
"""The encoding of empty capabilities."""

stamp = time.monotonic


@dataclass(slots=True)
class Instance:
    """An open coordinator and its shutdown signals."""

    coordinator: Coordinator
    nursery: trio.Nursery
    leave: trio.Event = field(default_factory=trio.Event)
    closed: trio.Event = field(default_factory=trio.Event)
    hosted: deque[str] = field(default_factory=deque)
    """The ids of its hosted members, oldest first."""

    def add_hosted_id(self) -> str:
        self.hosted.append(f"agent-{token_hex(6)}")
        return self.hosted[-1]


class Worker:
    """This process's coordinators and request handlers."""

    def __init__(self, preset: str, cluster: str, nursery: trio.Nursery) -> None:
        self._config = PRESETS[preset]()
        self._cluster = cluster
        self._nursery = nursery
        self._output = trio.lowlevel.FdStream(os.dup(sys.stdout.fileno()))
        self._writing = trio.Lock()
        self._instances: dict[str, Instance] = {}
        self._records: list[tuple[object, ...]] = []
        self._recorded = trio.Event()
        self.requests: dict[str, Callable[..., Awaitable[dict[str, Any]]]] = {
            "open": self._open,
            "whole": self._wait_all_live,
            "observe": self._observe,
            "create": partial(self._operate, Coordinator.create_group),
            "join": partial(self._operate, Coordinator.join_group),
            "leave": partial(self._operate, Coordinator.leave_group),
            "populate": self._populate,
            "populated": self._wait_populated,
            "churn": self._churn,
            "close": self._close,
            "members": self._members,
            "counters": self._counters,
            "keys": self._keys,
            "memory": self._memory,
            "fill": self._fill,
        }

    async def run(self) -> None:
        """Serve requests until the input ends."""
        self._nursery.start_soon(self._write_records)
        await self._write({"ready": os.getpid()})
        buffered = b""
        async for chunk in trio.lowlevel.FdStream(os.dup(sys.stdin.fileno())):
            *lines, buffered = (buffered + chunk).split(b"\n")
            for line in lines:
                self._nursery.start_soon(self._answer, json.loads(line))

    async def _answer(self, request: dict[str, Any]) -> None:
        number, action = request.pop("id"), request.pop("do")
        try:
            reply = await self.requests[action](**request)
        except Exception as error:
            reply = {"error": f"{action}: {error!r}"}
        await self._write({"id": number, **reply})

    async def _write(self, message: dict[str, Any]) -> None:
        async with self._writing:
            await self._output.send_all(json.dumps(message).encode() + b"\n")

    async def _write_records(self) -> None:
        while True:
            await self._recorded.wait()
            await trio.sleep(BATCHING)
            records, self._records = self._records, []
            self._recorded = trio.Event()
            await self._write({"records": records})

    def _record(self, *record: object) -> None:
        self._records.append(record)
        self._recorded.set()

    # Requests.

    async def _open(
        self,
        names: list[str],
        seeds: list[str],
        bind: str = "127.0.0.1:0",
        keys: str | None = None,
    ) -> dict[str, Any]:
        """Open coordinators concurrently."""
        called = stamp()
        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(self._nursery.start, self._run_coordinator, name, seeds, bind, keys)
        return {
            "called": called,
            "returned": stamp(),
            "addresses": {name: self._address(name) for name in names},
        }

    async def _run_coordinator(
        self, name: str, seeds: list[str], bind: str, keys: str | None, task_status: trio.TaskStatus[None]
    ) -> None:
        opening = gossipgroups.open_coordinator(
            name,
            bind=bind,
            seeds=seeds,
            cluster=self._cluster,
            config=self._config,
            join_timeout=JOIN_TIMEOUT,
            keys=keys,
        )
        async with opening as coordinator, trio.open_nursery() as nursery:
            instance = self._instances[name] = Instance(coordinator, nursery)
            task_status.started()
            await instance.leave.wait()
            nursery.cancel_scope.cancel()
        instance.closed.set()

    def _address(self, name: str) -> str:
        for node in self._instances[name].coordinator.nodes():
            if node.name == name and node.status.live:
                return str(node.address)
        raise LookupError(f"{name} is missing from its own live set")

    async def _wait_all_live(self, count: int, limit: float) -> dict[str, Any]:
        """Return the time at which all local coordinators saw `count` live nodes, or null on timeout."""
        with trio.move_on_after(limit):
            while True:
                for instance in self._instances.values():
                    while _live(instance.coordinator) != count:
                        await trio.sleep(POLL)
                at = stamp()
                if all(_live(instance.coordinator) == count for instance in self._instances.values()):
                    return {"at": at}
        return {
            "at": None,
            "held": sorted(_live(instance.coordinator) for instance in self._instances.values()),
        }

    async def _observe(self, names: list[str], groups: list[str]) -> dict[str, Any]:
        """Start recording these coordinators' group events and accusations."""
        for name in names:
            instance = self._instances[name]
            for group in groups:
                instance.coordinator.watch_join_group(group, partial(self._on_join, name))
                instance.coordinator.watch_leave_group(group, partial(self._on_leave, name))
            instance.nursery.start_soon(self._accusations, name, instance.coordinator)
        return {"at": stamp()}

    def _on_join(self, observer: str, event: MemberJoinedGroup) -> None:
        self._record(observer, "joined", event.member_id, stamp(), event.converged)

    def _on_leave(self, observer: str, event: MemberLeftGroup) -> None:
        self._record(observer, event.reason, event.member_id, stamp(), event.converged)

    async def _accusations(self, observer: str, coordinator: Coordinator) -> None:
        async with coordinator.events() as events:
            async for event in events:
                match event:
                    case NodeSuspected():
                        self._record(observer, "node suspected", event.name, stamp(), True)
                    case NodeFailed():
                        self._record(observer, "node failed", event.name, stamp(), True)

    async def _operate(
        self, operation: Callable[[Coordinator, str], Awaitable[bool]], name: str, group: str = GROUP
    ) -> dict[str, Any]:
        coordinator = self._instances[name].coordinator
        called = stamp()
        await operation(coordinator, group)
        return {"called": called, "returned": stamp()}

    async def _populate(self, hosted: int | None) -> dict[str, Any]:
        """Concurrently join this many hosted members on each coordinator or, with null, its own member."""

        async def stay(
            coordinator: Coordinator, member: str | None, task_status: trio.TaskStatus[None]
        ) -> None:
            async with coordinator.membership(GROUP, member_id=member) as membership:
                task_status.started()
                await membership.wait_gone()

        async with trio.open_nursery() as nursery:
            for instance in self._instances.values():
                for member in [None] if hosted is None else [instance.add_hosted_id() for _ in range(hosted)]:
                    nursery.start_soon(instance.nursery.start, stay, instance.coordinator, member)
        return {}

    async def _wait_populated(self, count: int) -> dict[str, Any]:
        """Wait until each coordinator has a converged view of `count` members."""
        for coordinator in (instance.coordinator for instance in self._instances.values()):
            while not await coordinator.settle() or len(coordinator.get_members(GROUP)) != count:
                await trio.sleep(MEMBERS_POLL)
        return {}

    async def _churn(self, rate: float, seconds: float) -> dict[str, Any]:
        """Replace the only coordinator's hosted members, with `rate` joins and leaves per second.

        Delays count from when a change was due, so that they include the backlog of an overloaded process.
        """
        [instance] = self._instances.values()
        coordinator = instance.coordinator
        delays: list[float] = []
        converged: list[bool] = []

        async def change(due: float, is_join: bool) -> None:
            if is_join:
                converged.append(await coordinator.join_group(GROUP, member_id=instance.add_hosted_id()))
            else:
                converged.append(await coordinator.leave_group(GROUP, instance.hosted.popleft()))
            delays.append(stamp() - due)

        began, cpu = stamp(), time.process_time()
        async with trio.open_nursery() as nursery:
            for number in range(ceil(rate * seconds)):
                due = began + number / rate
                await trio.sleep(max(0, due - stamp()))
                nursery.start_soon(change, due, number % 2 == 0)
        load = (time.process_time() - cpu) / (stamp() - began)
        return {"delays": delays, "unconverged": converged.count(False), "load": load}

    async def _close(self, name: str) -> dict[str, Any]:
        """Stop a coordinator gracefully, as leaving its block does."""
        instance = self._instances.pop(name)
        called = stamp()
        instance.leave.set()
        await instance.closed.wait()
        return {"called": called, "returned": stamp()}

    async def _members(self, name: str, group: str = GROUP) -> dict[str, Any]:
        return {"members": sorted(self._instances[name].coordinator.get_members(group))}

    async def _keys(self, name: str) -> dict[str, Any]:
        """Return the TCP listener port and the rejection counters."""
        coordinator = self._instances[name].coordinator
        return {
            "listener": int.from_bytes(coordinator.node.node_id[-2:], "big"),
            "refused": coordinator.stats()["refused"],
        }

    async def _counters(self) -> dict[str, Any]:
        """Return cumulative CPU and traffic counters, and each coordinator's live node count."""
        totals = {"sent": 0, "sent_bytes": 0, "stalls": 0, "refutations": 0, "refused": 0}
        for instance in self._instances.values():
            stats = instance.coordinator.stats()
            stats["refused"] = sum(stats["refused"].values())
            for key in totals:
                totals[key] += stats[key]
        live = [_live(instance.coordinator) for instance in self._instances.values()]
        return {"at": stamp(), "cpu": time.process_time(), "live": live, **totals}

    async def _memory(self) -> dict[str, Any]:
        """Return RSS, PSS and USS in KiB, or null where unavailable.

        `blocks` counts the interpreter's allocations, which reveal a leak long before the page counts do.
        """
        rollup = "/proc/self/smaps_rollup"
        own = [_kib(rollup, field_name) for field_name in ("Private_Clean:", "Private_Dirty:")]
        return {
            "rss": _kib("/proc/self/status", "VmRSS:"),
            "pss": _kib(rollup, "Pss:"),
            "uss": None if None in own else sum(kib or 0 for kib in own),
            "blocks": sys.getallocatedblocks(),
        }

    async def _fill(self) -> dict[str, Any]:
        """Fill the cache of decoded registers, so that it does not grow during a measurement.

        It is filled twice: its table grows once more when a third of a full cache has been replaced.
        """
        for clock in range(1, 2 * REGISTER_CACHE + 1):
            node_id = NodeId(clock.to_bytes(NODE_ID_BYTES, "big"))
            decode_register(MembershipRegister(GROUP, "node-0", clock, node_id, 1, NO_CAPABILITIES).packed)
        return {}


def _live(coordinator: Coordinator) -> int:
    # Avoid `nodes()`: sorting a thousand nodes per coordinator would add seconds to the measurement.
    counts: dict[str, int] = coordinator.stats()["nodes"]
    return counts["alive"] + counts["suspect"]


def _kib(path: str, field_name: str) -> int | None:
    try:
        lines = Path(path).read_text().splitlines()
    except OSError:
        return None
    return next((int(line.split()[1]) for line in lines if line.startswith(field_name)), None)


async def main(preset: str, cluster: str) -> None:
    """Run a worker until its input ends."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    async with trio.open_nursery() as nursery:
        await Worker(preset, cluster, nursery).run()
        # Any coordinators that are still open need no graceful shutdown.
        os._exit(0)


if __name__ == "__main__":
    trio.run(main, sys.argv[1], sys.argv[2])
