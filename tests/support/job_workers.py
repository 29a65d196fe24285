"""Starts, stops and kills the workers of `job_process.py`, and reads their records."""

import json
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.releases import PRESENT, user_key_file
from tests.support.waiting import LIMIT, wait_until

PROGRAM = Path(__file__).with_name("job_process.py")


class Workers(ExitStack):
    """Real processes that run `shards` shards, or a single job. Exiting the block kills them."""

    def __init__(self, folder, shards, cleanup, config):
        super().__init__()
        self.pids = {}
        """The running workers, by name."""
        self._folder, self._count = folder, shards or 1
        self._arguments = {"shards": shards, "cleanup": cleanup, "config": config, "keys": user_key_file()}
        self._servers = {}
        self._records, self._unread = [], b""
        self._runs = {}
        """The last record of each run that has not ended, by pid and shard."""
        self._killed_at = {}
        self._log = self.enter_context((folder / "log").open("w+b", buffering=0))

    def start(self, name, release=PRESENT, host=None, **options):
        """Start a worker, optionally on a host of a `Lab`. `job_process.work` describes the options."""
        self.pids[name] = pid = self._launch(name, release, host, options)
        wait_until(lambda: self.select("ready", pid=pid), f"{name} starts")
        assert self.select("ready", pid=pid)[0]["code"] == str(release.folder)

    def fail_to_start(self, name):
        """Launch a worker whose start must fail, and return the error's message."""
        pid = self._launch(name, PRESENT, None, {})
        wait_until(lambda: self.select("failed", pid=pid), f"{name} fails to start")
        return self.select("failed", pid=pid)[0]["message"]

    def _launch(self, name, release, host, options):
        if (release, host) not in self._servers:
            within = host.within if host else ()
            command, pipe = [*within, sys.executable, "-P", PROGRAM, self._folder], subprocess.PIPE
            server = subprocess.Popen(command, env=release.environment, stdin=pipe, stdout=pipe, text=True)
            self._servers[release, host] = self.enter_context(server)
        server = self._servers[release, host]
        print(json.dumps({"name": name} | self._arguments | options), file=server.stdin, flush=True)
        return int(server.stdout.readline())

    def stop(self, name):
        pid = self.pids.pop(name)
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: self.select("stopped", pid=pid), f"{name} stops")

    @contextmanager
    def draining(self, name):
        """Drain a worker during the block, and then wait until it has stopped."""
        pid = self.pids.pop(name)
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: self.select("draining", pid=pid), f"{name} drains")
        yield
        wait_until(lambda: self.select("stopped", pid=pid), f"{name} stops")

    def kill(self, name):
        """Send SIGKILL, and return the time."""
        pid = self.pids.pop(name)
        self._killed_at[pid] = time.monotonic()
        os.kill(pid, signal.SIGKILL)
        return self._killed_at[pid]

    def select(self, event, since=0.0, **fields):
        """Return the records of one kind that have these fields."""
        self._read()
        records = (record for record in self._records if record["event"] == event and record["time"] >= since)
        return [record for record in records if fields.items() <= record.items()]

    def runs(self):
        """Return the last record of each run that has not ended."""
        self._read()
        return [record for (pid, _), record in self._runs.items() if pid not in self._killed_at]

    def overlaps(self):
        """Return the failures to lock a shard. The kernel may close a killed process's files in any order."""
        killed_at, records = self._killed_at, self.select("overlap")
        return [
            record for record in records if record["time"] < killed_at.get(record["holder"], float("inf"))
        ]

    def wait_until_divided(self, expected=None, limit=LIMIT):
        """Wait until each shard runs once, and the shares differ by at most one or are as `expected`."""

        def is_divided():
            runs = self.runs()
            counts = Counter(run["pid"] for run in runs if run["event"] == "start")
            shares = [counts[pid] for pid in self.pids.values()]
            is_complete = sorted(run["shard"] for run in runs) == list(range(sum(shares)))
            is_fair = (
                dict(zip(self.pids, shares, strict=True)) == expected
                if expected
                else max(shares) - min(shares) <= 1
            )
            return is_complete and len(runs) == self._count and is_fair

        wait_until(is_divided, lambda: f"the shards are not divided among {self.pids}: {self.runs()}", limit)

    def _read(self):
        *lines, self._unread = (self._unread + self._log.read()).split(b"\n")
        for record in map(json.loads, lines):
            self._records.append(record)
            if record["event"] in ("start", "cancel"):
                self._runs[record["pid"], record["shard"]] = record
            elif record["event"] == "end":
                del self._runs[record["pid"], record["shard"]]
