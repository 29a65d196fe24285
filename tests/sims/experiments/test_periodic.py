"""The periodic experiment sees extra and missed runs."""

import pytest

from sims.experiments import periodic
from tests.sims.experiments.plots import checked_plot


@pytest.mark.long
@pytest.mark.harness
def test_only_run_every_survives_a_rollout_and_a_lost_host():
    idioms = [name for name in periodic.IDIOMS if "around" not in name]
    events = ("rollout", 20), ("lost host", 50)
    rows = [
        row for idiom in idioms for event in events for row in periodic.run(periodic.Case(idiom, *event, 1))
    ]
    every, loop, apscheduler = periodic.tables(rows)[0].rows
    assert (every[1:], loop[1] != "0 / 0", apscheduler[2]) == (("0 / 0", "0 / 0"), True, "0 / 1")
    assert len(checked_plot(periodic.EXPERIMENT, rows).axes[0].containers) == 2
