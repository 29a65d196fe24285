"""Tests of the experiment with a large job, scaled down to eight nodes."""

from dataclasses import replace

import pytest
import trio

import gossipgroups
from sims.experiments import large_job
from sims.experiments.large_job import workers
from sims.experiments.large_job.workers import Case
from tests.sims.experiments.plots import checked_plot

pytestmark = [pytest.mark.long, pytest.mark.harness, pytest.mark.usefixtures("untraced")]

CASE = Case(nodes=8, shards=16, seconds=6.0, replacements=1, kills=1, lost_machines=1, loss=0.01, seed=0)


def test_small_job_meets_the_goal() -> None:
    rows = large_job.run(CASE)
    (row,) = rows
    assert row["overlaps"] == 0
    assert 0 < row["move p50, s"] <= row["move max, s"] < 5.2
    assert 0 < row["kill p50, s"] <= row["kill max, s"] < 5.2
    assert gossipgroups.Config.lan().silent_timeout < row["lost machine p50, s"] < 34.2
    assert 0 < row["first balanced, s"] < 10
    assert 0 <= row["balanced again, s"] < 34.2
    assert row["CPU, ms/s"] > 0
    assert large_job.tables(rows)[0].rows[0][:4] == (8, 16, 1, 0)
    assert len(checked_plot(large_job.EXPERIMENT, rows).axes[0].lines) == 3


def test_idle_times_are_attributed_to_their_cause() -> None:
    (row,) = large_job.run(replace(CASE, kills=0, lost_machines=0))
    assert row["move max, s"] > 0
    assert row["kill max, s"] is row["lost machine max, s"] is None


def test_overlaps_are_counted(monkeypatch) -> None:
    async def run_shard_0_briefly_first(node, group, count, serve):
        with trio.move_on_after(3):
            await serve(0)
        await run_shards(node, group, count, serve)

    run_shards = gossipgroups.run_shards
    monkeypatch.setattr(gossipgroups, "run_shards", run_shard_0_briefly_first)
    (row,) = large_job.run(CASE)
    assert row["overlaps"] >= CASE.nodes - 1


def test_job_that_leaves_a_shard_idle_fails_the_run(monkeypatch) -> None:
    async def omit_last_shard(node, group, count, serve):
        await run_shards(node, group, count - 1, serve)

    monkeypatch.setattr(workers, "TIME_LIMIT", 120.0)
    large_job.run(CASE)  # a healthy job ends within the limit
    run_shards = gossipgroups.run_shards
    monkeypatch.setattr(gossipgroups, "run_shards", omit_last_shard)
    with pytest.raises(trio.TooSlowError):
        large_job.run(CASE)
