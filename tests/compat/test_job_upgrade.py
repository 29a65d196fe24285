"""Jobs and shards during a rolling upgrade and a rollback, in real processes."""

import sys
import time
from functools import partial
from itertools import product

import pytest

from tests.support.job_workers import Workers
from tests.support.releases import CONFIG, PRESENT, PREVIOUS_RELEASE, Release
from tests.support.waiting import wait_until


@pytest.fixture
def released():
    return Release.from_git(PREVIOUS_RELEASE)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports closed ports to nodes")
def test_single_job_is_handed_over_between_releases(released, tmp_path):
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
def test_shards_are_divided_between_releases(released, has_majority, tmp_path):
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
def test_upgrade_to_a_share_and_rollback_by_drains(released, tmp_path):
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


@pytest.mark.skipif(sys.platform == "win32", reason="the workers fork")
def test_weight_and_limit_hold_through_an_upgrade_and_its_rollback(released, tmp_path):
    options = {"a": {"weight": 4}, "b": {"limit": 2}, "c": {}}
    with Workers(tmp_path, 12, 0.1, CONFIG) as workers:
        for name, own in options.items():
            workers.start(name, released, **own)
        for release, (name, own) in product((PRESENT, released), options.items()):
            workers.stop(name)
            workers.start(name, release, **own)
            workers.wait_until_divided({"a": 8, "b": 2, "c": 2})
        assert not workers.overlaps()
