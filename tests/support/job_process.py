"""Fork server for workers that run jobs under file locks: `python -P tests/support/job_process.py FOLDER`.

PYTHONPATH selects the release. Each input line is a JSON object of arguments for `work`, and is answered with
the pid of a new worker. SIGTERM stops a worker gracefully. At end of input, all workers are killed.

Workers append their records to FOLDER/log, as JSON lines. A job holds a lock on a file in FOLDER until its
cleanup has ended, so the kernel detects an overlap without relying on the library or on timestamps.

With `store`, a job instead advances an offset in the store of `examples/fenced_store.py`, and SIGUSR1 makes
the worker stop itself with SIGSTOP just before its next write.

With `serves`, a worker also answers routed requests, and records whether it ran their shard throughout.

With `drain`, which holds the arguments of `Share.drain`, shards take time to load and move one at a time, and
SIGTERM drains the worker before it stops.
"""

import fcntl
import json
import logging
import os
import runpy
import signal
import sys
import time
import traceback
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import trio

import gossipgroups as gg

GROUP = "workers"
WRITE_INTERVAL = 0.5
SERVICE_TIME = 0.2
LOAD_TIME = 0.1


class WarningRecorder(logging.Handler):
    def __init__(self, record):
        super().__init__(logging.WARNING)
        self._record = record

    def emit(self, record):
        self._record("warning", message=record.getMessage())


@contextmanager
def recording_failure(record):
    try:
        yield
    except gg.GossipError as error:
        record("failed", message=str(error))
        raise


def make_fenced_job(path, record):
    # Not imported at the top, because outdated releases have no `fencing_token`.
    example = runpy.run_path(str(Path(__file__).parents[2] / "examples" / "fenced_store.py"))
    store = example["Store"](path)
    store.database.executescript("PRAGMA synchronous = OFF; PRAGMA busy_timeout = 60000")
    pauses = []
    signal.signal(signal.SIGUSR1, lambda *_: pauses.append(signal.SIGSTOP))

    async def job(shard):
        token = gg.fencing_token()
        record("start", shard=shard)
        try:
            offset = store.acquire(shard, token)
            while True:
                await trio.sleep(WRITE_INTERVAL)
                # A SIGSTOP from outside could arrive while this process holds SQLite's write lock, and block
                # all workers. Here it holds none, and no cancellation can prevent the stale write.
                if pauses:
                    record("pause")
                    signal.raise_signal(pauses.pop())
                offset += 1
                store.save(shard, token, offset)
        except example["StaleTokenError"]:
            record("rejected", shard=shard, token=token)
            raise
        finally:
            record("end", shard=shard)

    return job


def make_handler(running, record):
    async def handler(sender, number, target):
        run = running.get(target.shard)
        record("request", number=number)
        await trio.sleep(SERVICE_TIME)
        return run is not None and running.get(target.shard) is run

    return handler


async def drain_on_signal(share, arguments, signals, record):
    while not share.is_ready:
        await trio.sleep(0.02)
    record("loaded")
    await anext(signals)
    share.drain(**arguments)
    record("draining")


async def work(folder, name, shards, cleanup, config, **options):
    """`config` holds fields of `Config`, and may hold those of a `Majority` under "majority".

    `options` may hold `store`, `serves`, `drain`, `bind` and `seeds`. The others are options of the job.
    """
    store, serves, running = options.pop("store", None), options.pop("serves", False), {}
    network = {key: options.pop(key) for key in ("bind", "seeds", "keys") if key in options}
    if "majority" in config:
        options["majority"] = gg.Majority(**config.pop("majority"))
    if drain := options.pop("drain", None):
        options["share"] = gg.Share(needs_state=True, max_moves=1)
    log = os.open(folder / "log", os.O_WRONLY | os.O_APPEND)

    def record(event, **fields):
        fields |= {"event": event, "name": name, "pid": os.getpid(), "time": time.monotonic()}
        os.write(log, json.dumps(fields).encode() + b"\n")

    def try_lock(file):
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        os.pwrite(file, b"%20d" % os.getpid(), 0)
        return True

    async def locking_job(shard=0):
        file = os.open(folder / f"shard-{shard}", os.O_RDWR | os.O_CREAT)
        record("start", shard=shard)
        running[shard] = object()
        try:
            if not try_lock(file):
                record("overlap", shard=shard, holder=int(os.pread(file, 20, 0) or 0))
                while not try_lock(file):
                    await trio.sleep(0.01)
            if drain:
                await trio.sleep(LOAD_TIME)
                gg.share_state(shard)
            await trio.sleep_forever()
        finally:
            del running[shard]
            record("cancel", shard=shard)
            with trio.CancelScope(shield=True):
                await trio.sleep(cleanup)
            record("end", shard=shard)
            os.close(file)

    job = make_fenced_job(store, record) if store else locking_job
    logging.basicConfig(handlers=[logging.StreamHandler(), WarningRecorder(record)])
    with trio.open_signal_receiver(signal.SIGTERM) as signals, recording_failure(record):
        async with (
            gg.open_coordinator(
                name, cluster=folder.name, config=gg.Config(**config), join_timeout=60, **network
            ) as own,
            trio.open_nursery() as nursery,
        ):
            if serves:
                own.answer_owner(GROUP, "work", make_handler(running, record))
            await own.join_group(GROUP, create=True)
            own.watch_leave_group(GROUP, lambda event: record("leave", member=event.member_id))
            if shards is None:
                nursery.start_soon(partial(gg.run_in_one, **options), own, GROUP, job)
            else:
                nursery.start_soon(partial(gg.run_shards, **options), own, GROUP, shards, job)
            record("ready", code=str(Path(gg.__file__).parents[1]), address=str(own.node.address))
            if drain:
                await drain_on_signal(options["share"], drain, signals, record)
            else:
                await anext(signals)
                nursery.cancel_scope.cancel()
    record("stopped")


def serve(folder):
    _ = gg.open_coordinator  # loads the lazy modules once, instead of in each worker
    pids = []  # never reaped, so that no other process can get one of these ids
    try:
        for line in sys.stdin:
            pids.append(os.fork())
            if pids[-1] == 0:
                try:
                    arguments = json.loads(line)
                    trio.run(lambda: work(folder, **arguments))  # noqa: B023
                except BaseException:
                    traceback.print_exc()
                os._exit(0)
            print(pids[-1], flush=True)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)


if __name__ == "__main__":
    serve(Path(sys.argv[1]))
