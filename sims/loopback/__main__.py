"""Entry point for `python -m sims.loopback`.

Exits with status 0 only if every cluster converged with no missing or unexpected callbacks.
"""

from __future__ import annotations

import json
import os
import sys

import trio

from sims.loopback.faults import fault_steps, measure_faults
from sims.loopback.figures import Figure
from sims.loopback.options import CLUSTER_PHASES, Options, parse
from sims.loopback.phases import measure, steps
from sims.loopback.report import as_object, heading, rows, table, verdict
from sims.processes.cluster import WorkerFailed
from sims.processes.progress import open_progress
from sims.scripts.catalogue import announce


async def _run(options: Options) -> dict[str, Figure]:
    figures: dict[str, Figure] = {}
    clustered = bool(set(options.phases) & set(CLUSTER_PHASES))
    with open_progress((steps(options) if clustered else 0) + fault_steps(options)) as progress:
        if clustered:
            figures |= await measure(options, progress)
        figures |= await measure_faults(options, progress)
    return figures


def main() -> int:
    """Run the benchmark, print the results and return the exit status."""
    options = parse()
    announce("sims.loopback", f"{', '.join(options.phases)} with --nodes {options.nodes}")
    before = os.getloadavg()[0]
    figures: dict[str, Figure] = {}
    error: BaseException | None = None
    try:
        figures = trio.run(_run, options)
    except* WorkerFailed as failures:
        error = failures
    if error is not None:
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        print(f"benchmark aborted: {error}", file=sys.stderr)
        return 1
    result = as_object(options, figures, (before, os.getloadavg()[0]))
    if options.as_json:
        print(json.dumps(result))
    else:
        table(heading(options, (before, result["load"]["after"])), rows(figures))
        print(verdict(figures))
    return 0 if result["sound"] else 1


if __name__ == "__main__":
    sys.exit(main())
