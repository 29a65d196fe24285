"""Starts worker processes and tracks the coordinators in each.

Only processes started here are signalled. Leaving `open_cluster` kills them all, even if they are stopped or
blocked.
"""

import json
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import trio

from gossipgroups import Key, KeyFile, KeyRing
from sims.processes.ledger import Ledger, Record
from sims.processes.worker import GROUP

ROOT = Path(__file__).parents[2]
WORKER_TIMEOUT = 120.0
"""Seconds allowed for an interpreter to start on a loaded machine."""


class WorkerFailed(Exception):
    """A worker returned an error, exited or timed out."""


async def spawn(
    module: str, arguments: Sequence[str], prefix: Sequence[str] = (), stderr: int | None = None
) -> trio.Process:
    """Run a module of this checkout with pipes for its input and output, behind a command prefix."""
    command = [*prefix, sys.executable, "-m", module, *arguments]
    return await trio.lowlevel.open_process(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr, cwd=ROOT
    )


async def read_messages(process: trio.Process, handle: Callable[[dict[str, Any]], None]) -> None:
    """Pass each line of JSON that a process writes to `handle`, until it exits."""
    assert process.stdout is not None
    buffered = b""
    with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
        async for chunk in process.stdout:
            *lines, buffered = (buffered + chunk).split(b"\n")
            for line in lines:
                handle(json.loads(line))


class WorkerProcess:
    """The controller's handle to a worker process."""

    def __init__(self, process: trio.Process, ledger: Ledger) -> None:
        self._process = process
        self._ledger = ledger
        self._number = 0
        self._replies: dict[int, trio.MemorySendChannel[dict[str, Any]]] = {}
        self._writing = trio.Lock()
        self._ready = trio.Event()
        self._ended = False

    async def ready(self) -> None:
        """Wait until the worker accepts requests."""
        with trio.move_on_after(WORKER_TIMEOUT):
            await self._ready.wait()
        if not self._ready.is_set() or self._ended:
            raise WorkerFailed(f"worker exited or did not start within {WORKER_TIMEOUT:g} s")

    async def request(self, action: str, *, within: float, **arguments: object) -> dict[str, Any]:
        """Send a request to the worker and return its reply. Raises `WorkerFailed`."""
        self._number += 1
        number = self._number
        send, answers = trio.open_memory_channel[dict[str, Any]](1)
        self._replies[number] = send
        line = json.dumps({"id": number, "do": action, **arguments}).encode() + b"\n"
        try:
            with trio.fail_after(within):
                async with self._writing:
                    assert self._process.stdin is not None
                    await self._process.stdin.send_all(line)
                reply = await answers.receive()
        except trio.TooSlowError:
            raise WorkerFailed(f"{action}: no reply from the worker within {within:g} s") from None
        except trio.EndOfChannel, trio.BrokenResourceError, trio.ClosedResourceError:
            raise WorkerFailed(f"{action}: the worker exited") from None
        finally:
            self._replies.pop(number, None)
        if "error" in reply:
            raise WorkerFailed(reply["error"])
        return reply

    async def read(self) -> None:
        """Dispatch the worker's output until it exits."""
        await read_messages(self._process, self._enter)
        self._ended = True
        self._ready.set()
        for answers in self._replies.values():
            answers.close()

    def _enter(self, message: dict[str, Any]) -> None:
        if "records" in message:
            for record in message["records"]:
                self._ledger.take(Record(*record))
        elif "ready" in message:
            self._ready.set()
        elif message["id"] in self._replies:
            self._replies[message["id"]].send_nowait(message)

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the process."""
        self._process.send_signal(number)

    async def end(self) -> None:
        """Kill the process and wait for it to exit."""
        with suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()


class Cluster:
    """Worker processes and their coordinators, indexed by name."""

    def __init__(self, preset: str, name: str, keys: str, ledger: Ledger, nursery: trio.Nursery) -> None:
        self.name = name
        self._keys = keys
        self.ledger = ledger
        self.worker_of: dict[str, WorkerProcess] = {}
        self.addresses: dict[str, str] = {}
        self.workers: list[WorkerProcess] = []
        self._arguments = (preset, name)
        self._nursery = nursery

    async def spawn(self, count: int = 1, prefix: Sequence[Sequence[str]] = ((),)) -> list[WorkerProcess]:
        """Start worker processes, cycling through the command prefixes in `prefix`."""
        workers = []
        for index in range(count):
            process = await spawn("sims.processes.worker", self._arguments, prefix[index % len(prefix)])
            worker = WorkerProcess(process, self.ledger)
            self.workers.append(worker)
            workers.append(worker)
            self._nursery.start_soon(worker.read)
        for worker in workers:
            await worker.ready()
        return workers

    async def open(
        self,
        worker: WorkerProcess,
        names: Sequence[str],
        seeds: Sequence[str],
        within: float,
        *,
        keys: str | None = None,
        **arguments: object,
    ) -> dict[str, Any]:
        """Open coordinators in a worker, by default with the cluster's own key file."""
        arguments["keys"] = keys or self._keys
        reply = await worker.request("open", within=within, names=names, seeds=seeds, **arguments)
        self.worker_of.update(dict.fromkeys(names, worker))
        self.addresses.update(reply["addresses"])
        return reply

    async def request(self, name: str, action: str, *, within: float, **arguments: object) -> dict[str, Any]:
        """Send a request to one coordinator."""
        return await self.worker_of[name].request(action, within=within, name=name, **arguments)

    async def request_all(self, action: str, *, within: float, **arguments: object) -> list[dict[str, Any]]:
        """Send the same request concurrently to every worker that has a coordinator."""
        workers = list(dict.fromkeys(self.worker_of.values()))
        answers: list[dict[str, Any]] = [{} for _ in workers]
        failures: list[WorkerFailed] = []

        async def one(index: int, worker: WorkerProcess) -> None:
            try:
                answers[index] = await worker.request(action, within=within, **arguments)
            except WorkerFailed as failure:
                failures.append(failure)

        async with trio.open_nursery() as nursery:
            for index, worker in enumerate(workers):
                nursery.start_soon(one, index, worker)
        if failures:
            raise failures[0]
        return answers

    async def observe(self, names: Sequence[str], groups: Sequence[str] = (GROUP,)) -> None:
        """Start recording these coordinators' group events."""
        for worker in dict.fromkeys(self.worker_of[name] for name in names):
            local_names = [name for name in names if self.worker_of[name] is worker]
            await worker.request("observe", within=WORKER_TIMEOUT, names=local_names, groups=groups)

    async def wait_all_live(self, limit: float, count: int | None = None) -> float | None:
        """Return the time at which all coordinators saw all nodes as live, or `None` on timeout."""
        count = len(self.worker_of) if count is None else count
        deadline = trio.current_time() + limit
        while (left := deadline - trio.current_time()) > 0:
            answers = await self.request_all("whole", within=left + WORKER_TIMEOUT, count=count, limit=left)
            if any(reply["at"] is None for reply in answers):
                return None
            # Poll again to confirm that the condition holds on all nodes simultaneously.
            again = await self.request_all("whole", within=WORKER_TIMEOUT, count=count, limit=0.001)
            if all(reply["at"] is not None for reply in again):
                return max(float(reply["at"]) for reply in answers)
        return None

    async def end(self, name: str) -> None:
        """Kill a coordinator's worker and remove it from the cluster."""
        worker = self.worker_of.pop(name)
        self.addresses.pop(name)
        self.workers.remove(worker)
        await worker.end()


@asynccontextmanager
async def open_cluster(preset: str, name: str) -> AsyncIterator[Cluster]:
    """Open an empty cluster, and kill its workers on exit."""
    async with AsyncExitStack() as stack:
        keys = KeyFile(Path(stack.enter_context(TemporaryDirectory()), "cluster.keys"))
        keys.write(KeyRing([Key.generate(os.urandom)]))
        nursery = await stack.enter_async_context(trio.open_nursery())
        cluster = Cluster(preset, name, str(keys.path), Ledger(), nursery)
        try:
            yield cluster
        finally:
            # Workers are killed sequentially, so ignore the failures that the survivors report.
            cluster.ledger.close()
            with trio.CancelScope(shield=True):
                for worker in cluster.workers:
                    await worker.end()
            nursery.cancel_scope.cancel()
