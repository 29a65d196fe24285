"""Runs the listings of the guide to jobs that need a signal or a surrounding program."""

import signal
from datetime import datetime

import pytest

import gossipgroups
from gossipgroups import get_coordinator
from tests.docs.terminal import terminal
from tests.support.manual import ROOT, blocks_of
from tests.support.waiting import LIMIT, wait_until

pytestmark = pytest.mark.usefixtures("own_runtime_directory")


def save_listing(name, folder):
    (program,) = (block.code for block in blocks_of(ROOT / "docs" / "jobs.md") if f"# {name}" in block.code)
    (folder / name).write_text(program, encoding="utf-8")


def test_sigterm_hands_the_periodic_job_over_without_a_repeated_tick(tmp_path):
    save_listing("reminders.py", tmp_path)
    with terminal(["python", "reminders.py", "old"], tmp_path) as (old, old_lines):
        wait_until(old_lines, old_lines)
        with terminal(["python", "reminders.py", "new"], tmp_path) as (_, new_lines):
            with get_coordinator("gossip://") as observer:
                observer.views("workers", min_members=2).get(LIMIT)
            old.terminate()
            assert old.wait(LIMIT) == -signal.SIGTERM
            wait_until(new_lines, new_lines)
    ticks = [datetime.fromisoformat(line.partition(" at ")[2]) for line in old_lines() + new_lines()]
    assert ticks == sorted(set(ticks))
    assert all(tick.second % 2 == 0 for tick in ticks)


def test_sigterm_hands_the_single_job_over(tmp_path):
    save_listing("relay.py", tmp_path)
    sent = ["relaying the outbox"]
    with terminal(["python", "relay.py", "old"], tmp_path) as (old, old_lines):
        wait_until(lambda: old_lines() == sent, old_lines)
        with terminal(["python", "relay.py", "new"], tmp_path) as (_, new_lines):
            with get_coordinator("gossip://") as observer:
                observer.views("workers", min_members=2).get(LIMIT)
            assert new_lines() == []
            old.terminate()
            wait_until(lambda: new_lines() == sent, new_lines)
            assert (old.wait(LIMIT), old_lines()) == (-signal.SIGTERM, sent)


def test_threaded_workers_share_the_shards_and_save_them_on_sigterm(tmp_path):
    def running(lines):
        text = "\n".join(lines())  # the lines of two threads may mix
        return text.count("reading") - text.count("saving")

    save_listing("consumer.py", tmp_path)
    with (
        terminal(["python", "consumer.py", "a"], tmp_path) as (a, a_lines),
        terminal(["python", "consumer.py", "b"], tmp_path) as (_, b_lines),
    ):
        wait_until(lambda: (running(a_lines), running(b_lines)) == (4, 4), a_lines)
        a.terminate()
        assert (a.wait(LIMIT), running(a_lines)) == (-signal.SIGTERM, 0)
        wait_until(lambda: running(b_lines) == 8, b_lines)


def test_sigterm_drains_the_shards_to_a_replacement(tmp_path):
    (program,) = (block.code for block in blocks_of(ROOT / "docs" / "jobs.md") if "drain_wait" in block.code)
    (tmp_path / "service.py").write_text(program, encoding="utf-8")
    served = {f"serving shard {shard}" for shard in range(64)}
    with terminal(["python", "service.py", "old"], tmp_path) as (old, old_lines):
        wait_until(lambda: served <= set(old_lines()), old_lines)
        old.terminate()
        with terminal(["python", "service.py", "new"], tmp_path) as (_, new_lines):
            wait_until(lambda: served <= set(new_lines()), new_lines)
            assert old.wait(LIMIT) == -signal.SIGTERM


def test_fragment_finds_the_owner_of_a_key():
    (fragment,) = (block.code for block in blocks_of(ROOT / "docs" / "jobs.md") if "runners(" in block.code)
    with gossipgroups.get_coordinator("gossip://", "alice") as coordinator:
        coordinator.join_group("workers", create=True).get()
        gossipgroups.start_shards(coordinator, "workers", 64, lambda shard, stop: stop.wait())
        names = {"gossipgroups": gossipgroups, "coordinator": coordinator}

        def finds_alice():
            exec(fragment, names)  # noqa: S102 - our own manual
            return names["member"] == "alice"

        wait_until(finds_alice)


HANG_ON_SIGNAL = """
import os, signal, time

def hang(*arguments):
    while not os.path.exists("recovered"):
        time.sleep(0.05)

signal.signal(signal.SIGUSR1, hang)
"""


def test_hung_worker_loses_its_shards_and_gets_them_back(tmp_path):
    def count(lines, word):
        return sum(line.startswith(word) for line in lines())

    def shares():
        return [count(lines, "serving") - count(lines, "stopped") for lines in (a_lines, b_lines)]

    (program,) = (block.code for block in blocks_of(ROOT / "docs" / "jobs.md") if "renew_lease" in block.code)
    (tmp_path / "worker.py").write_text(HANG_ON_SIGNAL + program, encoding="utf-8")
    with (
        terminal(["python", "worker.py", "a"], tmp_path) as (a, a_lines),
        terminal(["python", "worker.py", "b"], tmp_path) as (_, b_lines),
    ):
        wait_until(lambda: shares() == [2, 2], a_lines)
        starts = count(a_lines, "serving")
        a.send_signal(signal.SIGUSR1)
        wait_until(lambda: shares() == [2, 4], b_lines)
        (tmp_path / "recovered").touch()
        wait_until(lambda: shares() == [2, 2] and count(a_lines, "serving") >= starts + 2, a_lines)
