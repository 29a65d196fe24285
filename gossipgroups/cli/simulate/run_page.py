"""Builds the page of `gossipgroups simulate --html`."""

from collections.abc import Sequence
from html import escape

from gossipgroups.cli.simulate import output
from gossipgroups.cli.simulate.result import Result
from gossipgroups.cli.simulate.scenario import Scenario
from gossipgroups.testing.page.template import render_run


def run_page(scenario: Scenario, result: Result, seeds: Sequence[int], program: str | None = None) -> str:
    """Return the HTML for a recorded run, whose figures may pool the runs of several seeds."""
    assert result.recording is not None  # noqa: S101  (the caller asked for one)
    description = output.describe(scenario, has_own_config=result.has_own_config)
    introduction = f"{description}. The charts show seed {result.seed} (trace {result.trace})"
    introduction += f", and group {result.recording.group!r}." if len(result.groups) > 1 else "."
    warnings = [*output.describe_overlaps(scenario, result.jobs), *result.warnings]
    parts = [f'<p class="warning">Warning: {escape(warning)}.</p>' for warning in warnings]
    parts += [
        table.html() for table in output.tables(scenario, result, output.describe_runs(seeds, result.engine))
    ]
    heading = "Simulated run" if program is None else f"Simulated run of {program}"
    return render_run(description, heading, introduction, "".join(parts), result.recording.json())
