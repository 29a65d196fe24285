"""A `run_in_one` job during a rolling upgrade and a rollback, in real processes."""

import sys
from itertools import permutations

import pytest

from gossipgroups import owner
from tests.support.job_workers import Workers
from tests.support.releases import CONFIG, PRESENT, Release
from tests.support.waiting import wait_until

NAMES = "abc"
BY_RANK = next(
    order for order in permutations(NAMES) if all(owner(order[i:], "") == order[i] for i in range(len(order)))
)
"""The members in the order in which the released code prefers them."""


@pytest.mark.skipif(sys.platform == "win32", reason="the workers fork")
@pytest.mark.parametrize("order", [BY_RANK, BY_RANK[::-1]], ids=["owner first", "owner last"])
def test_job_is_neither_orphaned_nor_doubled(order, tmp_path, tmp_path_factory):
    released = Release.from_git("1eb9aff", tmp_path_factory.mktemp("released"))
    releases = {}
    with Workers(tmp_path, None, 0.1, CONFIG) as workers:

        def check():
            """Exactly one member runs the job: the preferred one, if that one ignores claims."""
            preferred = owner(workers.pids, "")
            allowed = (
                {preferred}
                if releases[preferred] is released
                else {name for name in workers.pids if releases[name] is PRESENT}
            )
            wait_until(
                lambda: (
                    [(run["event"], run["name"] in allowed) for run in workers.runs()] == [("start", True)]
                ),
                lambda: f"expected one run on one of {allowed}, got {workers.runs()}",
            )

        for release in (released, PRESENT, released):
            for name in order:
                if name in workers.pids:
                    workers.stop(name)
                    check()
                workers.start(name, release)
                releases[name] = release
                check()

        # The released code starts a job without waiting, so only handovers that involve it may overlap.
        upgraded = {record["pid"] for record in workers.select("ready", code=str(PRESENT.folder))}
        assert not [record for record in workers.overlaps() if {record["pid"], record["holder"]} <= upgraded]
        # No process starts the job in a steady state, which would double it after a check had passed.
        changes = len(workers.select("ready")) + len(workers.select("stopped"))
        assert len(workers.select("start")) <= changes
