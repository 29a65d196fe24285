"""Jobs and shards during a rolling upgrade and a rollback, in real processes."""

import sys
import time
from functools import partial
from itertools import permutations, product

import pytest

from gossipgroups import owner
from tests.support.job_workers import Workers
from tests.support.releases import CONFIG, PRESENT, SINCE_0_3, Release, oldest_and_newest_in_ci
from tests.support.waiting import wait_until

NAMES = "abc"
BY_RANK = next(
    order for order in permutations(NAMES) if all(owner(order[i:], "") == order[i] for i in range(len(order)))
)
"""The members in the order in which the released code prefers them."""
OLDEST_AND_NEWEST = (SINCE_0_3[0], SINCE_0_3[-1])
"""The releases for the slowest test. Those in between run only in the shorter ones."""


@pytest.mark.skipif(sys.platform == "win32", reason="the workers fork")
@pytest.mark.parametrize("order", [BY_RANK, BY_RANK[::-1]], ids=["owner first", "owner last"])
def test_job_is_neither_orphaned_nor_doubled(order, tmp_path):
    released = Release.from_git("1eb9aff")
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


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports closed ports to nodes")
@pytest.mark.parametrize("commit", oldest_and_newest_in_ci(SINCE_0_3))
def test_single_job_is_handed_over_between_releases(commit, tmp_path):
    released = Release.from_git(commit)
    with Workers(tmp_path, None, 0.1, CONFIG) as workers:
        workers.start("0", released)
        workers.wait_until_divided()
        steps = product((workers.stop, workers.kill), (PRESENT, released))
        for number, (end, release) in enumerate(steps):
            workers.start(str(number + 1), release)
            end(str(number))
            workers.wait_until_divided()
        assert [record["name"] for record in workers.select("start")] == list("01234")
        assert not workers.overlaps()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports closed ports to nodes")
@pytest.mark.parametrize("has_majority", [False, True], ids=["claims", "majority"])
@pytest.mark.parametrize("commit", OLDEST_AND_NEWEST)
def test_shards_are_divided_between_releases(commit, has_majority, tmp_path):
    released = Release.from_git(commit)
    majority = {"majority": {"of": 3, "lease": 1.5, "cleanup": 0.5}} if has_majority else {}
    with Workers(tmp_path, 6, 0.1, CONFIG | majority) as workers:
        # With a majority, each of these two needs the vote of the other release.
        workers.start("a", released)
        workers.start("b", PRESENT)
        workers.wait_until_divided()
        for end, release in ((workers.stop, released), (workers.kill, PRESENT)):
            workers.start("c", release)
            workers.wait_until_divided()
            end("c")
            workers.wait_until_divided()
        workers.kill("a")
        if has_majority:
            wait_until(lambda: not workers.runs(), "the minority cancels its shards")
        else:
            workers.wait_until_divided()
        assert not workers.overlaps()


@pytest.mark.skipif(sys.platform == "win32", reason="the workers fork")
def test_upgrade_to_a_share_and_rollback_by_drains(tmp_path):
    released = Release.from_git("3148efe")
    with Workers(tmp_path, 4, 0.1, CONFIG) as workers:
        for slot in "ab":
            workers.start(f"old-{slot}", released)
        workers.wait_until_divided()

        for slot in "ab":
            workers.stop(f"old-{slot}")
            # The wait outlasts the test, so only a replacement can end a drain.
            workers.start(f"new-{slot}", drain={"wait": "1h"})
            wait_until(partial(workers.select, "loaded", name=f"new-{slot}"), "the share is ready")
            workers.wait_until_divided()

        # The first drain has a bystander of this release, and the second one of the old release.
        for slot in "ab":
            began = time.monotonic()
            with workers.draining(f"new-{slot}"):
                workers.start(f"restored-{slot}", released)
            workers.wait_until_divided()
            starts, cancels = workers.select("start", began), workers.select("cancel", began)
            assert [record["name"] for record in starts] == [f"restored-{slot}"] * 2
            assert starts[0]["time"] < cancels[1]["time"], "max_moves=1 allows one move at a time"

        assert not workers.overlaps()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports closed ports to nodes")
def test_weight_and_limit_apply_only_without_release_0_3(tmp_path):
    released = Release.from_git("853ebcc")
    with Workers(tmp_path, 12, 0.1, CONFIG) as workers:

        def warned():
            records = workers.select("warning")
            return {
                record["name"] for record in records if "weight and limit are ignored" in record["message"]
            }

        workers.start("old", released)
        workers.start("a", weight=3)
        workers.start("b", limit=2)
        workers.wait_until_divided({"old": 4, "a": 4, "b": 4})
        wait_until(lambda: warned() == {"a", "b"}, "the ignored options are logged")

        workers.stop("old")
        workers.wait_until_divided({"a": 10, "b": 2})

        # A rollback, first of an additional member and then of one that ran this release.
        workers.start("old", released)
        workers.wait_until_divided({"old": 4, "a": 4, "b": 4})
        workers.stop("b")
        workers.wait_until_divided({"old": 6, "a": 6})
        workers.start("b", released)
        workers.wait_until_divided({"old": 4, "a": 4, "b": 4})

        assert not workers.overlaps()
