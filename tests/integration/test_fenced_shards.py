"""Eight real processes run 64 fenced shards through kills, a pause, a partition and a crash loop.

Their jobs do not wait for absent hosts, so that only the fencing tokens protect the store.

`pytest -s` shows the idle times. GOSSIPGROUPS_TIMING=strict, for an idle machine, holds them to the bounds in
`docs/jobs.md`. Otherwise they may be several times as long.
"""

import os
import signal
import time
from contextlib import closing, contextmanager
from math import inf

import pytest

from examples.fenced_store import Store
from gossipgroups import Config
from tests.support.job_workers import Workers
from tests.support.waiting import wait_until

NAMES, SHARDS = "abcdefgh", 64
SEED, ISOLATED = "a", "h"
BUSY_TIMEOUT = 3.0
CRASHES, LIFETIME = 4, 2.5

LAN = Config.lan()
HANDOVERS = 2 * (1 + 8 * LAN.gossip_interval)
DETECTION = LAN.probe_period * (3 + LAN.suspicion_multiplier)
SLACK = 1 if os.environ.get("GOSSIPGROUPS_TIMING") == "strict" else 8

PARTITION = """table inet partition {
    chain input { type filter hook input priority 0; iifname "eth0" drop; }
}"""


class Audit:
    """Checks every write that the store accepts. Triggers copy them, whatever the writers report."""

    def __init__(self, database):
        self.writes = 0
        self.offsets, self._tokens = [0] * SHARDS, [0] * SHARDS
        self._database = database
        copy = "BEGIN INSERT INTO audit VALUES (new.shard, new.token, new.offset); END"
        database.executescript(f"""
            PRAGMA journal_mode = WAL;
            CREATE TABLE audit (shard, token, offset);
            CREATE TRIGGER inserted AFTER INSERT ON shards {copy};
            CREATE TRIGGER updated AFTER UPDATE ON shards {copy};
        """)

    def check(self):
        query = "SELECT * FROM audit WHERE rowid > ? ORDER BY rowid"
        for shard, token, offset in self._database.execute(query, [self.writes]).fetchall():
            assert token >= self._tokens[shard], f"shard {shard} accepted a stale token"
            assert offset >= self.offsets[shard], f"the offset of shard {shard} moved back"
            self._tokens[shard], self.offsets[shard] = token, offset
            self.writes += 1


class Fleet:
    """The workers, their faults, and the time for which shards had no run on a healthy worker."""

    def __init__(self, lab, workers, path, audit):
        self.workers, self._path, self._audit = workers, path, audit
        self._hosts = lab.hosts(2, "10.0.0.{}/24")
        self._outages = {}
        """The start and end of each worker's fault, by pid."""

    def start(self, name):
        index = int(name == ISOLATED)
        seeds = [record["address"] for record in self.workers.select("ready", name=SEED)]
        network = {"host": self._hosts[index], "bind": f"10.0.0.{index + 1}:0", "seeds": seeds}
        self.workers.start(name, store=str(self._path), retry=True, **network)

    def kill(self, name):
        pid = self.workers.pids[name]
        self._outages[pid] = self.workers.kill(name), inf

    @contextmanager
    def paused(self, name):
        pid = self.workers.pids[name]
        os.kill(pid, signal.SIGUSR1)
        self.wait(lambda: self.workers.select("pause", pid=pid), f"{name} pauses")
        yield
        self._outages[pid] = self.workers.select("pause", pid=pid)[0]["time"], time.monotonic()
        os.kill(pid, signal.SIGCONT)

    @contextmanager
    def partitioned(self):
        """Cut off one worker from the others, but not from the store."""
        began = time.monotonic()
        for host in self._hosts:
            host.nft(PARTITION)
        yield
        for host in self._hosts:
            host.nft("flush ruleset")
        self._outages[self.workers.pids[ISOLATED]] = began, time.monotonic()

    def wait(self, condition, what):
        def audited():
            time.sleep(0.05)  # leaves the CPU to the workers
            self._audit.check()
            return condition()

        wait_until(audited, what)

    def wait_for_takeover(self, name):
        def is_taken_over():
            return len({run["shard"] for run in self.workers.runs() if run["name"] != name}) == SHARDS

        self.wait(is_taken_over, f"the others run the shards of {name}")

    def wait_for_rejection(self, name, since):
        self.wait(lambda: self.workers.select("rejected", since, name=name), f"{name} makes a stale write")

    def recover(self):
        """Wait until the shares are equal and the store accepts every shard's writes."""
        # After exceptions or a crash loop, the manual allows minutes for this.
        self.workers.wait_until_divided(limit=300)
        self.wait_for_progress()

    def wait_for_progress(self):
        self._audit.check()
        before = list(self._audit.offsets)
        self.wait(lambda: all(map(int.__gt__, self._audit.offsets, before)), "every offset advances")

    @contextmanager
    def measure(self, fault, bound):
        began = time.monotonic()
        yield
        ended = time.monotonic()
        self.recover()
        idle = max(self._longest_idle(shard, began) for shard in range(SHARDS))
        starts, rejected = (len(self.workers.select(event, began)) for event in ("start", "rejected"))
        print(
            f"{fault}: idle {idle:.2f} s (bound {bound:.1f} s), {starts} starts, {rejected} rejected writes, "
            f"recovered {time.monotonic() - ended:.1f} s later"
        )
        assert idle <= SLACK * bound, fault

    def _longest_idle(self, shard, since):
        now, spans = time.monotonic(), []
        for start in self.workers.select("start", shard=shard):
            ends = self.workers.select("end", start["time"], shard=shard, pid=start["pid"])
            end = ends[0]["time"] if ends else now
            down, up = self._outages.get(start["pid"], (inf, inf))
            spans += [(start["time"], min(end, down)), (max(start["time"], up), end)]
        longest, covered = 0.0, since
        for start, end in sorted(span for span in spans if span[0] < span[1]):
            longest, covered = max(longest, start - covered), max(covered, end)
        return max(longest, now - covered)


@pytest.fixture
def fleet(lab, tmp_path):
    path = tmp_path / "offsets.db"
    with (
        closing(Store(path)) as store,
        Workers(tmp_path, SHARDS, 0, {"busy_timeout": BUSY_TIMEOUT, "doubt_timeout": 0}) as workers,
    ):
        audit = Audit(store.database)
        yield Fleet(lab, workers, path, audit)
        audit.check()
        print(f"{audit.writes} accepted writes")


@pytest.mark.long
def test_store_accepts_no_stale_write_and_idle_times_are_bounded(fleet):
    for name in NAMES:
        fleet.start(name)
    fleet.recover()

    with fleet.measure("kills", HANDOVERS):
        for name in "bc":
            fleet.kill(name)
            fleet.wait_for_takeover(name)
        for name in "bc":
            fleet.start(name)

    with fleet.measure("pause", HANDOVERS + DETECTION + BUSY_TIMEOUT):
        began = time.monotonic()
        with fleet.paused("d"):
            fleet.wait_for_takeover("d")
            fleet.wait_for_progress()
        fleet.wait_for_rejection("d", began)

    with fleet.measure("partition", HANDOVERS + DETECTION), fleet.partitioned():
        began = time.monotonic()
        fleet.wait_for_takeover(ISOLATED)
        fleet.wait_for_rejection(ISOLATED, began)

    with fleet.measure("crash loop", HANDOVERS):
        for _ in range(CRASHES):
            fleet.kill("e")
            fleet.start("e")
            time.sleep(LIFETIME)  # part of the fault, not a wait for a result
