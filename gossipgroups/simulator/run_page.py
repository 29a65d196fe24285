"""Builds the page of `python -m sims run --html`."""

from __future__ import annotations

import json
from collections.abc import Sequence
from html import escape

from gossipgroups.simulator import output
from gossipgroups.simulator.scenario import Scenario
from gossipgroups.testing.page.template import render
from sims.run.simulate import Result


def run_page(scenario: Scenario, result: Result, seeds: Sequence[int]) -> str:
    """Return the HTML for a recorded run, whose summary may pool the runs of several seeds."""
    assert result.recording is not None
    return render(
        "gossipgroups.testing.page",
        "run.html",
        "run.js",
        json.dumps(result.recording.json(), separators=(",", ":")),
        scenario=escape(output.describe(scenario)),
        seed=result.seed,
        trace=result.trace,
        summary=output.table(scenario, result.summary, output.describe_runs(seeds)).html(),
    )
