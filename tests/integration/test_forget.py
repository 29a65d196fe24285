"""An operator finds and ends a wait, with real processes in network namespaces and a cluster key."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.support.hosts import PROGRAM
from tests.support.process import Process
from tests.support.waiting import wait_until

WORKER = """
import sys, time
import gossipgroups as gg

def shard(number, stop):
    stop.wait()

with gg.get_coordinator(sys.argv[2], sys.argv[1]) as coordinator:
    coordinator.join_group("workers", create=True).get()
    gg.start_shards(coordinator, "workers", 8, shard)
    print("ready", flush=True)
    time.sleep(3600)
"""
FAST = "probe_period=0.3&probe_timeout=0.2&drain_timeout=1"
SEED = ("--seeds", "10.5.0.1:7946")


def run(host, *arguments, **options):
    command = [*host.within, *PROGRAM, *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False, **options)


def owners(host):
    """Return the members that run shards, if all shards run."""
    rows = json.loads(run(host, "jobs", "--json", *SEED).stdout or "[]")
    return {
        one["member_id"] for row in rows if not row["not_running"] for one in row["members"] if one["running"]
    }


def about_jobs(host, *options):
    report = json.loads(run(host, "check", "--json", *options).stdout)
    return [(one["level"], one["text"]) for one in report["findings"] if one["cause"] == "jobs"]


def drop(host, source):
    host.nft(
        "add table inet t\nadd chain inet t in { type filter hook input priority 0; }\n"
        f"add rule inet t in ip saddr {source} drop"
    )


@pytest.fixture
def start(lab):
    """Return a function that starts a worker on a host."""
    with ExitStack() as processes:

        def start(host, name, options=""):
            url = f"gossip://10.5.0.1:7946?{FAST}{options}"
            process = Process(*host.within, sys.executable, "-c", WORKER, name, url)
            processes.callback(process.kill)
            process.line("ready")
            return process

        yield start


def test_a_pair_is_warned_waits_and_goes_on_once_its_lost_host_is_forgotten(lab, start):
    one, two, operator = lab.hosts(3, "10.5.0.{}/24")
    lab.start(one, "--member-id", "seed", "--bind", "0.0.0.0:7946", "--alone").wait_for("Started")
    first = start(one, "first")
    start(two, "lost-1")
    start(two, "lost-2")
    wait_until(lambda: owners(operator) == {"first", "lost-1", "lost-2"}, "three owners")
    [(level, text)] = about_jobs(operator, *SEED)
    assert (level, "only two voting hosts" in text) == ("note", True)
    assert "'lost-1' is alive" in run(operator, "forget", "lost-1", *SEED).stderr

    drop(one, "10.5.0.2")
    drop(two, "10.5.0.1")
    absent = "absent: 10.5.0.2 ('lost-1', 'lost-2')"
    wait_until(lambda: absent in run(operator, "jobs", *SEED).stderr, "the wait")
    assert absent in run(one, "jobs", "--ask", "first").stderr
    for host, options in ((operator, SEED), (one, ())):
        [(level, text)] = about_jobs(host, *options)
        assert (level, absent in text) == ("wrong", True)
    wait_until(lambda: "is a suspect" not in run(operator, "forget", "10.5.0.2", *SEED).stderr, "both deaths")
    refused = run(operator, "forget", "10.5.0.2", *SEED)
    assert (refused.returncode, "still answers this machine" in refused.stderr) == (1, True), refused.stderr

    two.ip("link set eth0 down")
    assert first.stop()[0] != 0
    start(one, "heir")
    wait_until(lambda: absent in run(one, "jobs", "--ask", "heir").stderr, "the inherited wait")
    unknown = run(operator, "forget", "lost", *SEED)
    assert (unknown.returncode, "10.5.0.2 ('lost-1', 'lost-2')" in unknown.stderr) == (1, True)

    partly = run(operator, "forget", "lost-1", "gossip://10.5.0.1:7946")
    assert (partly.returncode, partly.stdout[:14]) == (0, "forgot lost-1 "), partly.stderr
    assert "jobs may still wait for 10.5.0.2 ('lost-2')" in partly.stderr
    assert owners(operator) == set()

    # The command finds the key file through the local node.
    environment = {name: value for name, value in os.environ.items() if name != "GOSSIPGROUPS_KEYS"}
    done = run(one, "forget", "10.5.0.2", "--ask", "heir", env=environment)
    assert (done.returncode, done.stdout[:14]) == (0, "forgot lost-2 "), done.stderr
    wait_until(lambda: owners(operator) == {"heir"}, "the heir runs all shards")
    assert about_jobs(operator, *SEED) == []
    nodes = json.loads(run(one, "nodes", "--all", "--json", "--ask", "seed").stdout)
    assert {row["name"] for row in nodes} == {"seed", "first", "lost-1", "lost-2", "heir"}


@pytest.mark.extended
def test_nodes_that_cannot_be_told_are_named_and_a_second_run_reaches_them(lab, start):
    one, two, three, four, operator = lab.hosts(5, "10.5.0.{}/24")
    lab.start(one, "--member-id", "seed", "--bind", "0.0.0.0:7946", "--alone").wait_for("Started")
    start(one, "w1")
    start(two, "w2", "&doubt_timeout=1h")
    start(three, "twin")
    start(four, "w4")
    wait_until(lambda: len(owners(operator)) == 4, "four owners")
    [(_, text)] = about_jobs(operator, *SEED)
    assert "differ in doubt_timeout: 3600 s on 'w2'; forever on 'twin', 'w1', 'w4'" in text
    lab.start(one, "--member-id", "bystander", *SEED).wait_for("Started")

    for host in three, four:
        host.ip("link set eth0 down")
    for node in "w1", "w2", "bystander":  # the last counts no votes, and must ask the others
        host = two if node == "w2" else one
        wait_until(lambda: "('twin'), 10.5.0.4 ('w4')" in run(host, "jobs", "--ask", node).stderr, node)  # noqa: B023
    drop(two, "10.5.0.5")
    result = run(operator, "forget", "twin", "w4", *SEED, "--join-timeout", "2")
    assert (result.returncode, "told 3 of 4 nodes, but not 10.5.0.2 ('w2')" in result.stderr) == (1, True), (
        result.stderr
    )
    run(one, "forget", "twin", "w4", *SEED)  # unless w2 has meanwhile heard of the exits from w1
    wait_until(lambda: owners(operator) == {"w1", "w2"}, "the survivors run all shards")
