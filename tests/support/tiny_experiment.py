"""A small experiment and some failing cases, for testing sweeps, experiments and reports.

The experiment measures a new cluster's convergence time. Worker processes import this module to run its
cases.
"""

import os
import signal
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING

from gossipgroups.config import Config
from gossipgroups.testing.sweep import Where, sweep
from sims.engine import Simulation, address_of
from sims.experiments.experiment import Experiment, Row, Scale
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure


@dataclass(frozen=True)
class Case:
    nodes: int
    seed: int


def run(case: Case) -> list[Row]:
    """Start all nodes concurrently, and return the convergence time and trace hash."""
    simulation = Simulation(case.seed, Config.local())
    processes = [
        simulation.start(address_of(index), seeds=[address_of(0)][:index]) for index in range(case.nodes)
    ]
    simulation.advance_until(
        lambda: all(len(process.node.state.live) == case.nodes for process in processes), 10, every=0.001
    )
    converged_at = simulation.now
    simulation.advance(0.5)
    return [
        {
            "nodes": case.nodes,
            "seed": case.seed,
            "seconds": converged_at,
            "trace": f"x{simulation.trace_hash}",
            "remark": None,
        }
    ]


def cases(scale: Scale) -> list[Case]:
    sizes = (2, 3) if scale.quick else (2, 3, 4)
    return [Case(nodes, scale.seed + repeat) for nodes in sizes for repeat in range(3)]


def tables(rows: Sequence[Row]) -> list[Table]:
    sizes = sorted({row["nodes"] for row in rows}, key=str)
    means = [fmean(_seconds(row) for row in rows if row["nodes"] == size) for size in sizes]
    return [Table("Start <at once>", ("nodes", "mean s"), tuple(zip(sizes, means, strict=True)), "A note.")]


def plot(rows: Sequence[Row], figure: Figure) -> None:
    axes = figure.subplots()
    axes.plot([_seconds(row) for row in rows], marker="o")
    axes.set_xlabel("run")


def _seconds(row: Row) -> float:
    seconds = row["seconds"]
    assert isinstance(seconds, float)
    return seconds


EXPERIMENT = Experiment(
    name="tiny",
    title="A start <small>",
    source="nobody & nothing",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="First paragraph.\n\nSecond paragraph.",
)


@dataclass(frozen=True)
class ScriptedCase:
    """A sweep case that returns, raises, exits or hangs on request."""

    what: str
    seed: int
    folder: str = ""


def run_scripted(scripted: ScriptedCase) -> int:
    match scripted.what:
        case "raise":
            raise ValueError("that is not right")
        case "die":
            os._exit(3)
        case "hang" | "note":
            (Path(scripted.folder) / str(os.getpid())).touch()
            if scripted.what == "hang":
                signal.pause()
        case "check sigint":
            return int(signal.getsignal(signal.SIGINT) is signal.SIG_IGN)
    return scripted.seed


if __name__ == "__main__":
    # For interrupt tests: two workers hang and the third is idle.
    scripted = [ScriptedCase(what, seed, sys.argv[1]) for seed, what in enumerate(("hang", "hang", "note"))]
    list(sweep(run_scripted, scripted, Where(jobs=3), label="hang"))
