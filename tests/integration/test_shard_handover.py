"""Eight real processes run 64 shards through a scale-up, a rolling restart and kills.

`python -m tests.integration.test_shard_handover [KILLS [REST]]` does the same with the default settings, and
compares the time until a killed worker's shards run again with the time until its leave is reported.
Each kill follows the previous rebalancing by REST seconds.
"""

import sys
import time
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import pytest

from tests.support.job_workers import Workers
from tests.support.releases import CONFIG
from tests.support.waiting import wait_until

NAMES, SHARDS, CLEANUP = "abcdefgh", 64, 0.2


def exercise(folder, config, kills, rest=0.0):
    """Return the number of runs, and each kill's seconds until the last leave event and the last start."""
    latencies = []
    with Workers(folder, SHARDS, CLEANUP, config) as workers:
        for names in ("a", "bc", "defgh"):
            for name in names:
                workers.start(name)
            workers.wait_until_divided()
        for name in NAMES:
            workers.stop(name)
            workers.start(name)
        for number in range(kills):
            workers.wait_until_divided()
            time.sleep(rest)
            name = NAMES[number % len(NAMES)]
            latencies.append(kill(workers, name))
            workers.start(name)
        workers.wait_until_divided()
        assert not workers.overlaps()
        return len(workers.select("start")), latencies


def kill(workers, name):
    orphans = {run["shard"] for run in workers.runs() if run["name"] == name}
    killed_at = workers.kill(name)
    wait_until(lambda: len(workers.select("leave", killed_at, member=name)) == len(workers.pids), "leaves")
    workers.wait_until_divided()
    left_at = max(record["time"] for record in workers.select("leave", killed_at, member=name))
    restarted_at = max(workers.select("start", killed_at, shard=shard)[0]["time"] for shard in orphans)
    return left_at - killed_at, restarted_at - killed_at


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports closed ports to nodes")
def test_shards_never_overlap_in_real_processes(tmp_path):
    runs, _ = exercise(tmp_path, CONFIG, kills=2)
    assert runs > 2 * SHARDS


def main(kills=8, rest=1.0):
    with TemporaryDirectory() as folder:
        runs, latencies = exercise(Path(folder), {}, int(kills), float(rest))
    print(f"{runs} runs of {SHARDS} shards, no overlap")
    for leave, restart in latencies:
        print(f"leave {leave * 1000:6.1f} ms, restart {restart * 1000:6.1f} ms, ratio {restart / leave:.2f}")
    ratios = [restart / leave for leave, restart in latencies]
    print(f"ratio: median {median(ratios):.2f}, maximum {max(ratios):.2f}")


if __name__ == "__main__":
    main(*sys.argv[1:])
