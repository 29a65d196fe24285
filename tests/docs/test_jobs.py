"""Runs the listings of the guide to jobs that need a signal or a surrounding program."""

import pytest

import gossipgroups
from tests.docs.test_pages import ROOT, blocks_of
from tests.docs.test_readme import terminal
from tests.support.waiting import LIMIT, wait_until

pytestmark = pytest.mark.usefixtures("own_runtime_directory")


def test_sigterm_drains_the_shards_to_a_replacement(tmp_path):
    (program,) = (block.code for block in blocks_of(ROOT / "docs" / "jobs.md") if "drain(" in block.code)
    (tmp_path / "service.py").write_text(program, encoding="utf-8")
    served = {f"serving shard {shard}" for shard in range(64)}
    with terminal(["python", "service.py", "old"], tmp_path) as (old, old_lines):
        wait_until(lambda: served <= set(old_lines()), old_lines)
        old.terminate()
        with terminal(["python", "service.py", "new"], tmp_path) as (_, new_lines):
            wait_until(lambda: served <= set(new_lines()), new_lines)
            assert (old.wait(LIMIT), old_lines()[-1]) == (0, "drained")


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
