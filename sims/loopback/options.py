"""The options of `python -m sims.loopback`. They are checked before any process starts."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from dataclasses import dataclass

from gossipgroups.config import PRESETS
from sims.scripts.catalogue import BY_NAME, expand_quick

CLUSTER_PHASES = ("start", "idle", "join", "leave", "stop", "kill")
"""Phases that share one cluster of `--nodes` nodes, in order."""
FAULT_PHASES = ("blocked", "stopped", "split", "flood")
"""Phases that each use a separate five-process cluster."""
ROTATION = "rotation"
"""Uses a separate cluster of `--nodes` processes."""
HOSTILE = "hostile"
"""Uses two five-process clusters, one unencrypted and one encrypted."""
PHASES = (*CLUSTER_PHASES, *FAULT_PHASES, ROTATION, HOSTILE)


@dataclass(frozen=True, slots=True)
class Options:
    """Benchmark options. Durations are in seconds."""

    nodes: int = 16
    in_process: bool = False
    rounds: int = 20
    runs: int = 1
    preset: str = "lan"
    phases: tuple[str, ...] = CLUSTER_PHASES
    drain: float = 5.0
    window: float = 20.0
    blocked: float = 15.0
    stopped: float = 20.0
    split: float = 40.0
    flood: float = 60.0
    rate: int = 20_000
    seconds: float = 60.0
    bound: float = 1.0
    limit: float = 120.0
    as_json: bool = False


def parse(arguments: Sequence[str] | None = None) -> Options:
    """Parse the command line, exiting with a message if it is invalid."""
    default = Options()
    parser = argparse.ArgumentParser(
        prog="python -m sims.loopback",
        description="Benchmark coordinators over loopback. Exits with status 1 if a callback was missed or "
        "a cluster did not converge.",
        epilog="docs/results.md indexes the results. --runs repeats only the start phase.",
    )
    add = parser.add_argument
    add("--nodes", type=int, default=default.nodes, help="coordinators (default %(default)s)")
    add("--in-process", action="store_true", help="run all coordinators in one process")
    add(
        "--rounds",
        type=int,
        default=default.rounds,
        help="joins, leaves, stops and kills (default %(default)s)",
    )
    add("--runs", type=int, default=default.runs, help="cold starts to measure (default %(default)s)")
    add(
        "--preset",
        choices=sorted(PRESETS),
        default=default.preset,
        help="configuration (default %(default)s)",
    )
    add(
        "--phases",
        type=_phases,
        metavar="NAME,...",
        help=f"any of {', '.join(PHASES)} (default: {','.join(CLUSTER_PHASES)}, or the faults given below)",
    )
    add("--drain", type=float, default=default.drain, help="seconds before idle phase (default %(default)g)")
    add("--window", type=float, default=default.window, help="seconds of idle phase (default %(default)g)")
    add("--blocked", type=float, metavar="SECONDS", help="block the event loop of one of five applications")
    add("--stopped", type=float, metavar="SECONDS", help="suspend one of five processes with SIGSTOP")
    add(
        "--split",
        type=float,
        metavar="SECONDS",
        help="partition five processes into 3 + 2 (requires root and Linux)",
    )
    add(
        "--flood",
        type=float,
        metavar="SECONDS",
        help="flood one node of an encrypted five-process cluster with garbage",
    )
    add(
        "--rate",
        type=int,
        default=default.rate,
        help="flood rate in datagrams per second (default %(default)s)",
    )
    add("--rotate", action="store_true", help="rotate the key of a cluster of --nodes processes")
    add("--hostile", action="store_true", help="attack five processes, with and without encryption")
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
    add("--quick", action="store_true", help=f"short for: {BY_NAME['sims.loopback'].quick_options}")
    given = parser.parse_args(expand_quick("sims.loopback", sys.argv[1:] if arguments is None else arguments))
    faults = tuple(phase for phase in FAULT_PHASES if getattr(given, phase) is not None)
    others = tuple(phase for phase, wanted in ((ROTATION, given.rotate), (HOSTILE, given.hostile)) if wanted)
    del given.rotate, given.hostile, given.quick
    phases = tuple(dict.fromkeys((given.phases or ()) + faults + others)) or default.phases
    for name in FAULT_PHASES:
        if getattr(given, name) is None:
            setattr(given, name, getattr(default, name))
    given.phases = tuple(phase for phase in PHASES if phase in phases)
    for name in ("rounds", "runs", "drain", "window", *FAULT_PHASES, "rate", "seconds", "bound", "limit"):
        if not getattr(given, name) > 0:
            parser.error(f"--{name} must be above 0, got {getattr(given, name)}")
    if given.nodes < 2:
        parser.error(f"--nodes must be at least 2, got {given.nodes}")
    return Options(**vars(given))


def _phases(text: str) -> tuple[str, ...]:
    names = tuple(name.strip() for name in text.split(","))
    unknown = [name for name in names if name not in PHASES]
    if unknown:
        raise argparse.ArgumentTypeError(
            f"unknown phase {', '.join(unknown)}; choose from {', '.join(PHASES)}"
        )
    return names
