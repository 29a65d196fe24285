"""Formats results as a table of rounded values or as JSON at full precision."""

import dataclasses
import os
import platform
from collections.abc import Mapping
from typing import Any

import gossipgroups
from sims.hostile.figures import AttackResult, Churn, Figure, Skipped
from sims.hostile.options import Options
from sims.tables import Table

Row = tuple[str, str, str]


def as_object(options: Options, figures: Mapping[str, Figure], load: tuple[float, float]) -> dict[str, Any]:
    """Return all results as a JSON-serialisable object."""
    return {
        "version": gossipgroups.__version__,
        "python": platform.python_version(),
        "cpus": os.cpu_count(),
        "load": {"before": load[0], "after": load[1]},
        "options": dataclasses.asdict(options),
        "sound": all(figure.sound for figure in figures.values()),
        "figures": {
            name: {"sound": figure.sound} | dataclasses.asdict(figure) for name, figure in figures.items()
        },
    }


def heading(options: Options, load: tuple[float, float]) -> str:
    """Return a one-line description of the benchmark."""
    return f"attacks on 5 processes; preset {options.preset}; load {load[0]:.1f} before, {load[1]:.1f} after"


def rows(figures: Mapping[str, Figure]) -> list[Row]:
    """Return the table rows: label, value and remarks."""
    return [(name, *_cells(figure)) for name, figure in figures.items()]


def verdict(figures: Mapping[str, Figure]) -> str:
    """Return "sound" if all checks passed, or a line that names the failed rows."""
    wrong = [name for name, figure in figures.items() if not figure.sound]
    return f"not sound: {', '.join(wrong)}" if wrong else "sound"


def table(title: str, lines: list[Row]) -> None:
    """Print a table."""
    print(Table(title, ("what", "result", "details"), tuple(lines)).text())


def _cells(figure: Figure) -> tuple[str, str]:
    match figure:
        case AttackResult():
            late = [f"{figure.late} accepted late"] if figure.late else []
            reasons = ", ".join(f"{why} {count}" for why, count in sorted(figure.refused.items()))
            result = (
                f"sent {figure.sent}, {figure.sent_bytes} bytes  back {figure.returned}, "
                f"{figure.returned_bytes} bytes",
                "; ".join((f"refused: {reasons or 'none'}", *late, *_broken(figure.broken))),
            )
        case Churn():
            joins = f"join p50 {_seconds(figure.join.p50)}  max {_seconds(figure.join.max)}"
            leaves = f"leave p50 {_seconds(figure.leave.p50)}  max {_seconds(figure.leave.max)}"
            kills = f"kill p50 {_seconds(figure.kill.p50)}  max {_seconds(figure.kill.max)}"
            missed = figure.join.missed + figure.leave.missed + figure.kill.missed
            counts = f"{figure.join.count} rounds, {figure.kill.count} kills, {missed} missed"
            strays = f"{figure.suspicions} false suspicions, {figure.failures} false deaths"
            memory = f"memory growth up to {_kib(figure.growth)}"
            result = (
                f"{joins}  {leaves}  {kills}",
                "; ".join((counts, strays, memory, *_broken(figure.broken))),
            )
        case Skipped():
            result = "skipped", figure.reason
    return result


def _broken(broken: list[str]) -> list[str]:
    return [f"BROKEN: {message}" for message in broken]


def _seconds(value: float | None) -> str:
    if value is None:
        return "never"
    return f"{1000 * value:.1f} ms" if value < 1 else f"{value:.2f} s"


def _kib(value: float | None) -> str:
    return "unknown" if value is None else f"{value:.0f} KiB"
