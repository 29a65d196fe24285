"""A process that runs the workload in trio, asyncio or threads, and stops gracefully on SIGTERM.

It speaks the protocol of `sims.processes.worker`, with "drain" as its only request, and exits on EOF.
"""

import asyncio
import inspect
import json
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import trio

import gossipgroups
from sims.nemesis.journal import Journal
from sims.nemesis.settings import CHURN, KEYED, KEYS, PERIOD, PERIODIC, SHARDS, WORK, Role, Settings
from sims.nemesis.store import Rejected
from sims.nemesis.workload import Planned, Task, Workload

CLUSTER = "nemesis"
EVENT_BUFFER = 65_536


class AsyncWorker(Workload):
    async def result(self, request: Any) -> Any:
        return await request if inspect.isawaitable(request) else request

    async def call_job(self, job: str, **options: Any) -> None:
        run_part = partial(self.run_part, job)
        if job == KEYED:
            keys = gossipgroups.KeySet(KEYS, SHARDS[job])
            await gossipgroups.run_keys(self.coordinator, WORK, keys, run_part, **options)
        else:
            await gossipgroups.run_shards(self.coordinator, WORK, SHARDS[job], run_part, **options)

    async def call_periodic_job(self) -> None:
        await gossipgroups.run_every(self.coordinator, WORK, PERIOD, self.run_tick, key=PERIODIC)

    async def follow_events(self) -> None:
        async with self.coordinator.events(buffer=EVENT_BUFFER) as events:
            async for event in events:
                self.record_event(event)

    async def follow_views(self) -> None:
        async for view in self.coordinator.views(CHURN):
            self.record_view(view)


class TrioWorker(AsyncWorker):
    async def sleep(self, seconds: float) -> None:
        await trio.sleep(seconds)

    async def clean_up(self, seconds: float) -> None:
        with trio.CancelScope(shield=True):
            await trio.sleep(seconds)

    def run(self) -> None:
        trio.run(self._main)

    async def _main(self) -> None:
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._work)
                await anext(signals)
                nursery.cancel_scope.cancel()

    async def _work(self) -> None:
        role = self.role
        opening = gossipgroups.open_coordinator(
            role.name,
            bind=role.bind,
            seeds=role.read_seeds,
            keys=role.keys,
            cluster=CLUSTER,
            config=self.config,
            start_alone=True,
        )
        async with opening as coordinator, trio.open_nursery() as nursery:
            self.coordinator = coordinator
            self.register()
            # Callbacks that are registered after the start need not report the members found by then.
            for group in coordinator.get_groups():
                with suppress(gossipgroups.GroupNotCreated):
                    self.journal.write(
                        "unwatched", group=group, members=sorted(coordinator.get_members(group))
                    )
            for task in self.tasks():
                nursery.start_soon(task)


class AsyncioWorker(AsyncWorker):
    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def run(self) -> None:
        with suppress(asyncio.CancelledError):
            asyncio.run(self._main())

    async def _main(self) -> None:
        main_task = asyncio.current_task()
        assert main_task is not None
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, main_task.cancel)
        self.coordinator = _get_coordinator(self.role, self.config)
        self.register()
        async with self.coordinator, asyncio.TaskGroup() as group:
            for task in self.tasks():
                _ = group.create_task(task())


class ThreadWorker(Workload):
    coordinator: gossipgroups.BlockingCoordinator
    max_callback = Workload.max_callback / 4  # all watches share one thread

    def as_callback(self, task: Task) -> Callable[..., Any]:
        return partial(_drive, task)

    async def sleep(self, seconds: float) -> None:
        threading.Event().wait(seconds)  # libfaketime 0.9.10 makes `time.sleep` fail

    async def result(self, request: Any) -> Any:
        return request.get()

    async def enter(self, stack: AsyncExitStack, block: gossipgroups.Membership) -> None:
        stack.enter_context(block)

    async def call_job(self, job: str, **options: Any) -> None:
        run_part = partial(_drive, self.run_part, job)
        if job == KEYED:
            keys = gossipgroups.KeySet(KEYS, SHARDS[job])
            gossipgroups.start_keys(self.coordinator, WORK, keys, run_part, **options).get()
        else:
            gossipgroups.start_shards(self.coordinator, WORK, SHARDS[job], run_part, **options).get()

    async def call_periodic_job(self) -> None:
        run_tick = partial(_drive, self.run_tick)
        gossipgroups.start_every(self.coordinator, WORK, PERIOD, run_tick, key=PERIODIC).get()

    async def follow_events(self) -> None:
        with self.coordinator.events(buffer=EVENT_BUFFER) as events:
            for event in events:
                self.record_event(event)

    async def follow_views(self) -> None:
        for view in self.coordinator.views(CHURN):
            self.record_view(view)

    def run(self) -> None:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        self.coordinator = _get_coordinator(self.role, self.config)
        self.register()
        with self.coordinator:
            for task in self.tasks():
                threading.Thread(target=self._run_task, args=[task], daemon=True).start()
            self.coordinator.wait_stopped().get()

    def _run_task(self, task: Task) -> None:
        # A stop ends the retries. A call that ended without one would fail `final_service`.
        with suppress(gossipgroups.CoordinatorClosed, Rejected):
            _drive(task)


def _get_coordinator(role: Role, config: gossipgroups.Config) -> gossipgroups.BlockingCoordinator:
    url = f"gossip:///{CLUSTER}?bind={role.bind}&start_alone=yes&keys={role.keys}"
    return gossipgroups.get_coordinator(url, role.name, config=config, seeds=role.read_seeds)


def _drive(task: Task, *arguments: object) -> Any:
    """Return the result of a coroutine function that never suspends."""
    try:
        task(*arguments).send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError(f"{task} suspended outside an event loop")


class JournalHandler(logging.Handler):
    """Copies log records to a journal."""

    def __init__(self, journal: Journal) -> None:
        super().__init__()
        self._journal = journal

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        is_planned = isinstance(error, Planned | Rejected)
        text = record.getMessage() if is_planned else self.format(record)
        self._journal.write("log", level=record.levelname, text=text, is_planned=is_planned)


def _serve_requests(workload: Workload) -> None:
    def reply(**message: object) -> None:
        os.write(sys.stdout.fileno(), json.dumps(message).encode() + b"\n")

    def drain(request: dict[str, Any]) -> None:
        workload.drain(request["wait"], request["deadline"])
        reply(id=request["id"])

    reply(ready=os.getpid())
    # Unbuffered, because the interpreter aborts its exit if a daemon thread holds the lock of a buffer.
    with open(sys.stdin.fileno(), "rb", buffering=0, closefd=False) as requests:
        for line in requests:
            threading.Thread(target=drain, args=[json.loads(line)], daemon=True).start()
    os._exit(1)


def main(folder: Path, settings: Settings, role: Role) -> None:
    if not Path(gossipgroups.__file__).parents[1].samefile(role.library):
        sys.exit(f"imported {gossipgroups.__file__} instead of the library in {role.library}")
    for name in gossipgroups.__all__:
        getattr(gossipgroups, name)  # a lazy import in the event loop would look like a stalled machine
    classes: dict[str, type[Workload]] = {
        "trio": TrioWorker,
        "asyncio": AsyncioWorker,
        "threads": ThreadWorker,
    }
    workload = classes[role.api](folder, settings, role)
    logging.getLogger().addHandler(JournalHandler(workload.journal))
    logging.getLogger("gossipgroups").setLevel(logging.INFO)
    threading.Thread(target=_serve_requests, args=[workload], daemon=True).start()
    workload.run()


if __name__ == "__main__":
    main(Path(sys.argv[1]), Settings(**json.loads(sys.argv[2])), Role(**json.loads(sys.argv[3])))
