"""Real processes of releases that are too old for the checkout: starts are refused, and no job runs twice."""

import json
import sys

import pytest

from gossipgroups import IncompatibleRelease, get_coordinator
from gossipgroups.protocol.versions import OLDEST_RELEASE
from tests.support.commands import invoke
from tests.support.job_workers import Workers
from tests.support.releases import CONFIG, Release, cluster
from tests.support.waiting import LIMIT

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports closed ports to nodes")

RELEASES = {"0.10.0": "9a24505c", "0.11.0": "962a4ab7"}
SHARDS = 4
FIX = f"install gossipgroups {OLDEST_RELEASE} there first"


@pytest.fixture(params=RELEASES)
def scene(request, tmp_path):
    with Workers(tmp_path, SHARDS, 0.1, CONFIG) as workers:
        yield workers, Release.from_git(RELEASES[request.param])


def test_start_is_refused_and_check_names_the_node(scene, tmp_path):
    workers, outdated = scene
    workers.start("old", outdated)
    workers.wait_until_divided()

    message = workers.fail_to_start("new")
    assert "'old'" in message
    assert FIX in message
    assert {record["name"] for record in workers.select("start")} == {"old"}

    [ready] = workers.select("ready")
    for source in ((), ("--seeds", ready["address"])):
        result = invoke("check", "--json", "--cluster", tmp_path.name, *source)
        [wrong] = [each for each in json.loads(result.stdout)["findings"] if each["level"] == "wrong"]
        assert (result.exit_code, wrong["cause"]) == (1, "version")
        assert FIX in wrong["text"]
    assert FIX in invoke("jobs", "--cluster", tmp_path.name, "--seeds", ready["address"]).stderr
    listing = invoke("jobs", "--cluster", tmp_path.name)
    assert (listing.exit_code, "old" in listing.stdout) == (0, True)


def test_jobs_pause_beside_a_node_that_joins_later(scene, tmp_path):
    workers, outdated = scene
    workers.start("new")
    workers.wait_until_divided()

    for end in (workers.stop, workers.kill):
        workers.start("old", outdated)
        workers.wait_until_divided({"old": SHARDS, "new": 0})
        listing = invoke("jobs", "--json", "--cluster", tmp_path.name, "--ask", "new")
        assert FIX in json.loads(listing.stdout)[0]["problem"]
        end("old")
        workers.wait_until_divided()

    errors = [
        record
        for record in workers.select("warning", name="new")
        if "has paused its jobs" in record["message"]
    ]
    assert [FIX in record["message"] for record in errors] == [True, True]
    assert not [record for record in workers.select("warning", name="new") if "invalid" in record["message"]]
    assert not workers.overlaps()


def test_start_is_refused_although_digests_never_match(tmp_path):
    """The first release includes tombstones in its digest."""
    with cluster(tmp_path.name) as group:
        for member_id in "ab":
            group.start(member_id, Release.from_git("d0d57af"))
        group.stop("b")
        url = f"gossip://{group.running['a'].address}/{tmp_path.name}?join_timeout={LIMIT}"
        with pytest.raises(IncompatibleRelease, match="'a' run a release before"):
            get_coordinator(url, "new").start()
