"""The options of `python -m sims.hostile`. They are checked before any process starts."""

import argparse
import sys
from collections.abc import Sequence
from dataclasses import dataclass

from gossipgroups.config import PRESETS
from sims.scripts.catalogue import BY_NAME, expand_quick


@dataclass(frozen=True, slots=True)
class Options:
    """Benchmark options. Durations are in seconds."""

    preset: str = "lan"
    rate: int = 20_000
    seconds: float = 60.0
    bound: float = 1.0
    limit: float = 120.0
    as_json: bool = False


def parse(arguments: Sequence[str] | None = None) -> Options:
    """Parse the command line, exiting with a message if it is invalid."""
    default = Options()
    parser = argparse.ArgumentParser(
        prog="python -m sims.hostile",
        description="Attack five new processes, with and without encryption. Exits with status 1 if a node "
        "amplifies traffic or accepts a replay, or if the cluster's members are disturbed.",
    )
    add = parser.add_argument
    add(
        "--preset",
        choices=sorted(PRESETS),
        default=default.preset,
        help="configuration (default %(default)s)",
    )
    add(
        "--rate",
        type=int,
        default=default.rate,
        help="flood rate in datagrams per second (default %(default)s)",
    )
    add(
        "--seconds",
        type=float,
        default=default.seconds,
        help="attack duration per cluster (default %(default)g)",
    )
    add(
        "--bound",
        type=float,
        default=default.bound,
        help="limit in seconds, under attack, on change latency and on the increase in median kill "
        "detection time (default %(default)g)",
    )
    add(
        "--limit",
        type=float,
        default=default.limit,
        help="timeout in seconds for each wait (default %(default)g)",
    )
    add("--json", action="store_true", dest="as_json", help="print one JSON object instead of a table")
    add("--quick", action="store_true", help=f"short for: {BY_NAME['sims.hostile'].quick_options}")
    given = parser.parse_args(expand_quick("sims.hostile", sys.argv[1:] if arguments is None else arguments))
    del given.quick
    for name in ("rate", "seconds", "bound", "limit"):
        if not getattr(given, name) > 0:
            parser.error(f"--{name} must be above 0, got {getattr(given, name)}")
    return Options(**vars(given))
