"""Fork server for workers that run jobs under file locks: `python -P tests/support/job_process.py FOLDER`.

PYTHONPATH selects the release. Each input line is a JSON object of arguments for `work`, and is answered with
the pid of a new worker. SIGTERM stops a worker gracefully. At end of input, all workers are killed.

Workers append their records to FOLDER/log, as JSON lines. A job holds a lock on a file in FOLDER until its
cleanup has ended, so the kernel detects an overlap without relying on the library or on timestamps.
"""

from __future__ import annotations

import fcntl
import json
import os
import signal
import sys
import time
import traceback
from functools import partial
from pathlib import Path

import trio

import gossipgroups as gg

GROUP = "workers"


async def work(folder, name, shards, cleanup, config):
    """`config` holds fields of `Config`, and may hold those of a `Majority` under "majority"."""
    options = {"majority": gg.Majority(**config.pop("majority"))} if "majority" in config else {}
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

    async def job(shard=0):
        file = os.open(folder / f"shard-{shard}", os.O_RDWR | os.O_CREAT)
        record("start", shard=shard)
        try:
            if not try_lock(file):
                record("overlap", shard=shard, holder=int(os.pread(file, 20, 0) or 0))
                while not try_lock(file):
                    await trio.sleep(0.01)
            await trio.sleep_forever()
        finally:
            record("cancel", shard=shard)
            with trio.CancelScope(shield=True):
                await trio.sleep(cleanup)
            record("end", shard=shard)
            os.close(file)

    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        async with (
            gg.open_coordinator(
                name, cluster=folder.name, config=gg.Config(**config), join_timeout=60
            ) as own,
            trio.open_nursery() as nursery,
        ):
            await own.join_group(GROUP, create=True)
            own.watch_leave_group(GROUP, lambda event: record("leave", member=event.member_id))
            if shards is None:
                nursery.start_soon(partial(gg.run_in_one, **options), own, GROUP, job)
            else:
                nursery.start_soon(partial(gg.run_shards, **options), own, GROUP, shards, job)
            record("ready", code=str(Path(gg.__file__).parents[1]))
            await anext(signals)
            nursery.cancel_scope.cancel()
    record("stopped")


def serve(folder):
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
