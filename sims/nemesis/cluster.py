"""The workers of one history, each on a host of its own. Every start, signal and exit is recorded."""

import base64
import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import asdict, dataclass, field
from itertools import count
from pathlib import Path
from typing import NamedTuple

import trio

from sims.nemesis.journal import NEMESIS, Journal
from sims.nemesis.settings import APIS, Role, Settings
from sims.processes.cluster import ROOT, WorkerFailed, WorkerProcess, spawn
from sims.processes.ledger import Ledger
from sims.processes.namespaces import PORT, Network, open_network, unavailable_reason

PATIENCE = 20.0
"""Seconds after which a stop, or a drain past its deadline, is abandoned. The checker allows less."""
PRIVATE_SHM = "unshare", "--mount", "sh", "-c", 'mount -t tmpfs shm /dev/shm && exec "$@"', "sh"
"""A command prefix. In a killed process, libfaketime would leave files in the machine's /dev/shm."""


def missing_requirement() -> str | None:
    """Return what this machine lacks to record a history, or `None`."""
    found = {"iproute2": shutil.which("tc"), "nftables": shutil.which("nft"), "faketime": _find_faketime()}
    packages = " ".join(package for package, path in found.items() if path is None)
    reasons = unavailable_reason(), packages and f"packages are missing: run `apt-get install {packages}`"
    return "; ".join(filter(None, reasons)) or None


def _find_faketime() -> Path | None:
    return next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)


class Libraries(NamedTuple):
    """The folders that contain the gossipgroups under test, and that of the old release."""

    current: Path = ROOT
    old: Path | None = None


class Worker(NamedTuple):
    role: Role
    process: WorkerProcess
    exited: trio.Event
    """Set once the exit is in the journal."""


@dataclass(eq=False)
class Slot:
    """A place in the cluster, which outlives its workers and hosts."""

    index: int
    host: int
    name: str
    """The member id of its workers."""
    worker: Worker = field(init=False)


class Cluster:
    """Starts and stops workers. `scratch` holds the files that are no part of the history."""

    def __init__(
        self,
        settings: Settings,
        libraries: Libraries,
        journal: Journal,
        scratch: Path,
        network: Network,
        nursery: trio.Nursery,
    ) -> None:
        self.settings, self.journal, self.network = settings, journal, network
        self.slots = [Slot(index, host=index, name=f"w{index + 1}") for index in range(settings.workers)]
        self._libraries, self._scratch, self._nursery = libraries, scratch, nursery
        self._starts = count(1)
        self._keys = scratch / "keys"
        self._keys.touch(0o600)
        self._keys.write_bytes(base64.b64encode(os.urandom(32)) if settings.is_encrypted else b"plain")

    async def start(self, slot: Slot) -> None:
        """Start a worker, without waiting for it, so that faults also hit its startup."""
        slot.worker = await self._nursery.start(self._run_worker, slot)

    async def change_host(self, slot: Slot, *, keeps_name: bool = False) -> None:
        """Add a host for a slot's next worker."""
        slot.host = await self.network.add_node()
        if not keeps_name:
            slot.name = f"w{slot.host + 1}"

    async def _run_worker(self, slot: Slot, task_status: trio.TaskStatus[Worker]) -> None:
        role = self._new_role(slot)
        arguments = str(self.journal.folder), json.dumps(asdict(self.settings)), json.dumps(asdict(role))
        prefix = [
            *self.network.prefixes[slot.host],
            *PRIVATE_SHM,
            "env",
            *self._prepare_environment(slot, role),
        ]
        self.journal.write(
            "start", process=role.id, name=role.name, api=role.api, is_old=role.is_old, has_jobs=role.has_jobs
        )
        process = await spawn("sims.nemesis.worker", arguments, prefix, stderr=subprocess.PIPE)
        worker = Worker(role, WorkerProcess(process, Ledger()), trio.Event())
        assert process.stdin is not None and process.stdout is not None and process.stderr is not None  # noqa: PT018
        try:
            async with process.stdin, process.stdout, process.stderr, trio.open_nursery() as nursery:
                nursery.start_soon(worker.process.read)
                task_status.started(worker)
                async for chunk in process.stderr:
                    self.journal.write("stderr", process=role.id, text=chunk.decode(errors="replace"))
            self.journal.write("exit", process=role.id, status=await process.wait())
            worker.exited.set()
        finally:
            with trio.CancelScope(shield=True):
                await worker.process.end()

    def _new_role(self, slot: Slot) -> Role:
        settings = self.settings
        seeds, has_jobs = self.slots[: settings.seed_nodes], slot.index >= settings.old_seeds
        is_old = not has_jobs or (settings.is_mixed and slot.index % 2 == 1)
        draft = self._scratch / "new-seeds"
        draft.write_text("\n".join(self.network.endpoints[seed.host] for seed in seeds))
        return Role(
            id=f"{slot.name}.{next(self._starts)}",
            name=slot.name,
            api=APIS[(settings.seed + slot.index) % len(APIS)],
            is_old=is_old,
            has_jobs=has_jobs,
            library=str(self._libraries.old if is_old else self._libraries.current),
            bind=f"0.0.0.0:{PORT if slot in seeds else 0}",
            seed_file=str(draft.replace(self._scratch / "seeds")),
            keys=str(self._keys),
            slow_file=str(self._scratch / f"{slot.name}.slow"),
        )

    def _prepare_environment(self, slot: Slot, role: Role) -> list[str]:
        variables = [
            "PYTHONSAFEPATH=1",  # otherwise the library in the working directory comes first
            f"PYTHONPATH={role.library}:{ROOT}",
            f"XDG_RUNTIME_DIR={tempfile.mkdtemp(dir=self._scratch)}",
        ]
        if "clock" in self.settings.faults:
            variables += [
                f"LD_PRELOAD={_find_faketime()}",
                f"FAKETIME_TIMESTAMP_FILE={self.set_clock(slot, 0)}",
                "FAKETIME_CACHE_DURATION=1",
                "FAKETIME_DONT_FAKE_MONOTONIC=1",
                "FAKETIME_FORCE_MONOTONIC_FIX=0",  # otherwise threads spin while they wait for the GIL
            ]
        return variables

    def set_clock(self, slot: Slot, offset: int) -> Path:
        """Set a worker's wall clock ahead by some seconds. Return the file that libfaketime reads."""
        draft = self._scratch / "clock"
        draft.write_text(f"{offset:+d}\n")
        return draft.replace(self._scratch / f"{slot.name}.clock")

    def send(self, worker: Worker, number: signal.Signals) -> None:
        self.journal.write(number.name, process=worker.role.id)
        worker.process.signal(number)

    async def kill(self, worker: Worker) -> None:
        self.send(worker, signal.SIGKILL)
        await worker.exited.wait()

    async def terminate(self, worker: Worker) -> None:
        self.send(worker, signal.SIGTERM)
        with trio.move_on_after(PATIENCE):
            await worker.exited.wait()
        if not worker.exited.is_set():
            await self.kill(worker)

    async def drain(self, worker: Worker, wait: float, deadline: float) -> None:
        """Drain a worker, and then terminate it."""
        with suppress(WorkerFailed):  # the checker reports a crash, or a drain that does not end
            await worker.process.request("drain", within=deadline + PATIENCE, wait=wait, deadline=deadline)
        await self.terminate(worker)


@asynccontextmanager
async def open_cluster(settings: Settings, libraries: Libraries, folder: Path) -> AsyncIterator[Cluster]:
    """Start the workers. On exit, kill them and delete their network."""
    with (
        tempfile.TemporaryDirectory(prefix="nemesis-") as scratch,
        closing(Journal(folder, NEMESIS)) as journal,
    ):
        async with open_network((settings.workers, 0)) as network, trio.open_nursery() as nursery:
            journal.write("settings", settings=asdict(settings))
            cluster = Cluster(settings, libraries, journal, Path(scratch), network, nursery)
            for slot in cluster.slots:
                await cluster.start(slot)
            for slot in cluster.slots:
                with suppress(WorkerFailed):  # the checker reports a crash
                    await slot.worker.process.ready()
            yield cluster
            nursery.cancel_scope.cancel()
