"""The items are sacks, with one metric each.

Run as a program, this submits measures until its input ends, checks that all are stored, and prints their
number.
"""

import fcntl
import os
import select
import sys
import threading
import uuid
from contextlib import contextmanager
from pathlib import Path

import numpy as np
from gnocchi import incoming, indexer, service, storage
from gnocchi.archive_policy import ArchivePolicy
from gnocchi.incoming.file import FileStorage

from tests.openstack.plugins import ITEMS, record
from tests.support.waiting import wait_until

SECOND = np.timedelta64(1, "s")
POINTS = 3600


class Incoming(FileStorage):
    @contextmanager
    def process_measures_for_sack(self, sack):
        """gnocchi calls this while it holds the sack's tooz lock, which a file lock checks independently."""
        record([sack.number])
        with Path(self.basepath, f"witness.{sack.number}").open("w") as witness:
            try:
                fcntl.flock(witness, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                Path(f"overlap.{sack.number}").touch()
            with super().process_measures_for_sack(sack) as found:
                # gnocchi creates a metric's directory before its first file, and fails on an empty one.
                measures = {metric: values for metric, values in found.items() if len(values)}
                if measures and Path("hold").exists():
                    Path(f"holding.{os.getpid()}").touch()
                    threading.Event().wait()
                yield measures


def submit_and_check():
    conf = service.prepare_service(sys.argv[1:])
    index, queue, store = (module.get_driver(conf) for module in (indexer, incoming, storage))
    # Without a back window, gnocchi would discard a measure that a later one has overtaken.
    policy = ArchivePolicy("probe", POINTS, [{"granularity": SECOND, "points": POINTS}], ["sum"])
    index.create_archive_policy(policy)
    ids = [index.create_metric(uuid.UUID(int=len(ITEMS) + item), "test", "probe").id for item in ITEMS]
    values = []
    while not select.select([sys.stdin], [], [], 2)[0]:
        values.append(value := len(values))
        measure = incoming.Measure(np.datetime64("2020-01-01", "ns") + value * SECOND, value)
        queue.add_measures_batch({each: [measure] for each in ids})
    wait_until(lambda: not any(map(queue.has_unprocessed, ids)), "measures remain unprocessed")
    aggregation = policy.get_aggregation("sum", SECOND)
    series = store.get_aggregated_measures({metric: [aggregation] for metric in index.list_metrics()})
    stored = [list(each[aggregation].values) for each in series.values()]
    assert stored == [values] * len(ITEMS), stored
    print(sum(map(len, stored)))


if __name__ == "__main__":
    submit_and_check()
