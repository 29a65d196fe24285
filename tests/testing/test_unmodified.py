"""A blocking script and the blocking examples run in virtual time as they are."""

import re
import sys
import time
from pathlib import Path

import pytest

from gossipgroups.testing import Crash, Heal, Partition, Schedule, Start, Stop, Wait

ROOT = Path(__file__).parents[2]
HOSTS = ("alpha", "beta", "gamma")
URL = "gossip://alpha,beta,gamma?bind=0.0.0.0:7946"
WORKER = """
import sys
import time

import gossipgroups

url, name = sys.argv[1:]

with gossipgroups.get_coordinator(url, name) as coordinator:
    coordinator.watch_join_group("workers", lambda event: print("joined:", event.member_id))
    coordinator.watch_leave_group("workers", lambda event: print("left:", event.member_id, event.reason))
    coordinator.join_group("workers", capabilities={"slots": 4}, create=True).get()
    print("members:", sorted(coordinator.get_members("workers").get()))
    try:
        while True:
            time.sleep(1)
    except KeyboardInterrupt:
        pass
"""


@pytest.fixture
def coordination():
    pytest.importorskip("gossipgroups.tooz.driver")
    return pytest.importorskip("tooz.coordination")


@pytest.fixture
def run_script(monkeypatch):
    """Return a function that runs source code as a script, and appends its output to a list."""

    def run(source, arguments, lines):
        monkeypatch.setattr(sys, "argv", ["script", *arguments])  # read before the script first waits
        names = {"__name__": "__main__", "print": lambda *words, **_: lines.append(" ".join(map(str, words)))}
        exec(source, names)  # noqa: S102

    return run


def test_script_that_runs_until_it_is_interrupted(run_script):
    printed = {host: [] for host in HOSTS}
    steps = Stop("beta"), Wait(1), Start("beta"), Wait(1), Crash("gamma")
    Schedule(HOSTS, steps).play(
        lambda host: run_script(WORKER, [URL, host], printed[host]),
        backend="threads",
        ready=lambda up: printed["alpha"].clear(),
        after_calm=lambda up: printed["alpha"] == ["left: beta left", "joined: beta", "left: gamma failed"],
        within=5,
    )


@pytest.mark.long
@pytest.mark.usefixtures("coordination")
def test_tooz_examples_whose_member_ids_come_from_process_ids(run_script):
    printed = {host: [] for host in HOSTS}

    def program(host):
        time.sleep(2 if host == "gamma" else 0)
        name = "tooz_group" if host == "gamma" else "tooz_watch"
        run_script((ROOT / f"examples/{name}.py").read_text("utf-8"), [URL], printed[host])

    Schedule(HOSTS).play(program, backend="threads", within=0)
    (member,) = re.findall(r"member: (host-\d+)", "\n".join(printed["gamma"]))
    assert int(member.removeprefix("host-")) > 2**22
    assert printed["alpha"][-2:] == printed["beta"][-2:] == [f"joined: {member}", f"left: {member}"]


def test_tooz_program_that_reaches_no_seed_is_restarted(coordination):
    attempts, started = [], []

    def program(host):
        attempts.append(host)
        coordination.get_coordinator("gossip://alpha?bind=0.0.0.0:7946&join_timeout=2", host.encode()).start()
        started.append(host)
        time.sleep(1e6)

    # The partition ends between two starts. During one, the jitter of its retries would decide the outcome.
    steps = Crash("beta"), Partition({"beta"}), Start("beta"), Wait(2.5), Heal()
    Schedule(HOSTS[:2], steps).play(program, backend="threads", within=5)
    assert (attempts.count("beta"), started.count("beta")) == (3, 2)
