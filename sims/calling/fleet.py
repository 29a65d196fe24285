"""Members with a host each, and one more host with HAProxy and the caller, whose requests are recorded."""

import subprocess
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Any

import trio

from sims.calling import haproxy, member, traffic
from sims.processes.cluster import WORKER_TIMEOUT, WorkerFailed, read_messages, spawn
from sims.processes.namespaces import Network, address_of, open_network

CALLER = 0
"""The index of the caller's host."""
MEMBERS = {name: index for index, name in enumerate("abcde", CALLER + 1)}
"""The index of each member's host."""
POLL_INTERVAL = 0.05


@dataclass(slots=True)
class Request:
    """One request by one route. Its times are those at which the caller's reports arrived."""

    route: str
    started_at: float
    ended_at: float = inf
    member: str | None = None
    """The member that answered it successfully."""


class Fleet:
    """Starts and disturbs the processes. Each wait raises `WorkerFailed` if it times out."""

    def __init__(self, network: Network) -> None:
        self.requests: dict[tuple[str, int], Request] = {}
        self._network = network
        self._members: dict[str, trio.Process] = {}
        self._processes: list[trio.Process] = []

    async def start_haproxy(self, program: str, directory: Path) -> None:
        path = directory / "haproxy.cfg"
        path.write_text(haproxy.configuration({name: address_of(host) for name, host in MEMBERS.items()}))
        command = [*self._network.prefixes[CALLER], program, "-f", str(path)]
        checked = await trio.run_process([*command, "-c", "-q"], check=False)
        if checked.returncode:
            raise WorkerFailed(f"{program} rejected its configuration; use HAProxy 2.6 or later")
        # It would print each change of a member's state.
        self._processes.append(await trio.lowlevel.open_process([*command, "-db"], stderr=subprocess.DEVNULL))

    async def record_traffic(self, rate: float) -> None:
        """Run the caller until cancelled."""
        caller = await self._spawn(CALLER, traffic.__name__, self._network.endpoints[CALLER], str(rate))
        await read_messages(caller, self._record)
        raise WorkerFailed(f"the caller exited with status {await caller.wait()}")

    async def start(self, name: str) -> None:
        host, seed = MEMBERS[name], self._network.endpoints[CALLER]
        self._members[name] = await self._spawn(host, member.__name__, name, address_of(host), seed)

    async def stop(self, name: str) -> None:
        process = self._members[name]
        process.terminate()
        await self.wait_until(lambda: process.poll() is not None, f"the exit of member {name}")

    async def kill(self, name: str) -> None:
        self._members[name].kill()
        await self._members[name].wait()

    async def set_link(self, name: str, *, up: bool) -> None:
        await self._network.set_link(MEMBERS[name], up=up)

    async def set_mode(self, name: str, mode: member.Mode) -> None:
        stdin = self._members[name].stdin
        assert stdin is not None
        await stdin.send_all(f"{mode}\n".encode())

    async def wait_until_all_serve(self) -> None:
        """Wait until each member has answered a new request by each route."""
        since = trio.current_time()

        def have_all_served() -> bool:
            served = set()
            for request in reversed(self.requests.values()):
                if request.started_at < since:
                    break
                served.add((request.route, request.member))
            return all((route, name) in served for route in traffic.ROUTES for name in MEMBERS)

        await self.wait_until(have_all_served, "a reply from every member by both routes")

    async def wait_until(self, condition: Callable[[], bool], what: str) -> None:
        with trio.move_on_after(WORKER_TIMEOUT):
            while not condition():
                await trio.sleep(POLL_INTERVAL)
            return
        raise WorkerFailed(f"waited {WORKER_TIMEOUT:g} s for {what}")

    async def close(self) -> None:
        for process in self._processes:
            process.kill()
        for process in self._processes:
            await process.wait()
            for stream in (process.stdin, process.stdout):
                if stream is not None:
                    await stream.aclose()

    def _record(self, report: dict[str, Any]) -> None:
        key = report["route"], report["number"]
        if report["event"] == "started":
            self.requests[key] = Request(report["route"], trio.current_time())
        else:
            request = self.requests[key]
            request.ended_at, request.member = trio.current_time(), report["member"]

    async def _spawn(self, host: int, module: str, *arguments: str) -> trio.Process:
        process = await spawn(module, arguments, self._network.prefixes[host])
        self._processes.append(process)
        return process


@asynccontextmanager
async def open_fleet(haproxy_program: str, rate: float) -> AsyncIterator[Fleet]:
    """Yield a fleet whose members all serve. Its processes and hosts are removed on exit."""
    with tempfile.TemporaryDirectory(prefix="sims-calling-") as directory:
        async with open_network([1 + len(MEMBERS)]) as network:
            fleet = Fleet(network)
            try:
                async with trio.open_nursery() as nursery:
                    await fleet.start_haproxy(haproxy_program, Path(directory))
                    nursery.start_soon(fleet.record_traffic, rate)
                    for name in MEMBERS:
                        await fleet.start(name)
                    await fleet.wait_until_all_serve()
                    yield fleet
                    nursery.cancel_scope.cancel()
            finally:
                with trio.CancelScope(shield=True):
                    await fleet.close()
