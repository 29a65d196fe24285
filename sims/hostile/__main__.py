"""Entry point for `python -m sims.hostile`.

Exits with status 0 only if no attack violated a limit.
"""

import json
import os
import sys

import trio

from sims.hostile.figures import Figure
from sims.hostile.measure import measure_hostile
from sims.hostile.options import Options, parse
from sims.hostile.report import as_object, heading, rows, table, verdict
from sims.processes.cluster import WorkerFailed
from sims.processes.progress import open_progress
from sims.scripts.catalogue import announce


async def _run(options: Options) -> dict[str, Figure]:
    figures: dict[str, Figure] = {}
    with open_progress(2) as progress:
        for keyed in (False, True):
            figures |= await measure_hostile(options, progress.doing, keyed=keyed)
            progress.step()
    return figures


def main() -> int:
    """Run the benchmark, print the results and return the exit status."""
    options = parse()
    announce("sims.hostile", f"attacks on two clusters, for {options.seconds:g} s each")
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
