"""Formats results as a table of rounded values or as JSON at full precision."""

from __future__ import annotations

import dataclasses
import os
import platform
from collections.abc import Mapping
from typing import Any

import gossipgroups
from gossipgroups.simulator.tables import Table
from sims.loopback.figures import (
    AttackResult,
    Blocked,
    Churn,
    Figure,
    Flood,
    Idle,
    Memory,
    Rotation,
    Rounds,
    Skipped,
    Split,
    Start,
    Stopped,
    Strays,
)
from sims.loopback.options import CLUSTER_PHASES, FAULT_PHASES, HOSTILE, ROTATION, Options

Row = tuple[str, str, str]

TITLES = {
    "start": "mass start → full discovery",
    "join": "join → last callback",
    "leave": "leave → last callback",
    "stop": "graceful stop → last callback",
    "join after stop": "join after restart → last callback",
    "kill": "kill -9 → last callback",
    "join after kill": "join of a new process → last callback",
    "memory": "memory per node",
    "strays": "spurious or duplicate callbacks",
}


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
    parts = []
    if set(options.phases) & set(CLUSTER_PHASES):
        parts.append(
            f"{options.nodes} nodes in {'one process' if options.in_process else 'separate processes'}"
        )
    if set(options.phases) & set(FAULT_PHASES):
        parts.append("faults on 5 processes")
    if ROTATION in options.phases:
        parts.append(f"key rotation on {options.nodes} processes")
    if HOSTILE in options.phases:
        parts.append("attacks on 5 processes")
    return f"{', '.join(parts)}; preset {options.preset}; load {load[0]:.1f} before, {load[1]:.1f} after"


def rows(figures: Mapping[str, Figure]) -> list[Row]:
    """Return the table rows: label, value and remarks."""
    return [(TITLES.get(name, name), *_cells(figure)) for name, figure in figures.items()]


def verdict(figures: Mapping[str, Figure]) -> str:
    """Return "sound" if all checks passed, or a line that names the failed rows."""
    wrong = [TITLES.get(name, name) for name, figure in figures.items() if not figure.sound]
    return f"not sound: {', '.join(wrong)}" if wrong else "sound"


def table(title: str, lines: list[Row]) -> None:
    """Print a table."""
    print(Table(title, ("what", "result", "details"), tuple(lines)).text())


def _cells(figure: Figure) -> tuple[str, str]:
    match figure:
        case Start():
            runs = " ".join(_seconds(duration) for duration in figure.runs)
            cpu = " ".join(map(_seconds, figure.cpu))
            result = f"median {_seconds(figure.median)}", f"runs {runs}; CPU time {cpu}"
        case Rounds():
            times = f"p50 {_seconds(figure.p50)}  p99 {_seconds(figure.p99)}  max {_seconds(figure.max)}"
            result = times, f"{figure.count} rounds, {figure.missed} missed, {figure.unconverged} unconverged"
        case Idle():
            rates = f"{figure.cpu_ms:.2f} ms CPU  {figure.datagrams:.2f} datagrams  {figure.bytes:.0f} bytes"
            result = rates, f"per node per second, {figure.seconds:.0f} s; {figure.stalls} stalls"
        case Memory():
            result = f"RSS {_kib(figure.rss)}", f"PSS {_kib(figure.pss)}"
        case Strays():
            result = (
                str(len(figure.unexpected)),
                f"{figure.suspected} false suspicions, {figure.failed} false deaths",
            )
        case Blocked():
            meanwhile, delivered = _seconds(figure.change_meanwhile), _seconds(figure.told_after)
            result = (
                f"{figure.suspicions} suspicions, {figure.failures} deaths, {figure.leaves} leaves",
                f"{figure.seconds:g} s; change during block {meanwhile}, delivered {delivered} after it",
            )
        case Stopped():
            left, back = _seconds(figure.left_after), _seconds(figure.back_after)
            result = (
                f"leaves {figure.leaves}  joins {figure.joins}",
                f"{figure.seconds:g} s; left after {left}, back {back}; saw {figure.false_leaves} leaves",
            )
        case Split():
            healed = f"views {_seconds(figure.views_after)}  groups {_seconds(figure.groups_after)}"
            counts = f"{figure.missed} missed, {len(figure.unexpected)} unexpected"
            result = healed, f"{figure.seconds:g} s, detected after {_seconds(figure.parted_after)}; {counts}"
        case Flood():
            joins = f"join p50 {_seconds(figure.join.p50)}  p99 {_seconds(figure.join.p99)}"
            leaves = f"leave p50 {_seconds(figure.leave.p50)}  p99 {_seconds(figure.leave.p99)}"
            missed = figure.join.missed + figure.leave.missed
            memory = f"memory {_kib(figure.memory_before)}, then {_kib(figure.memory_after)}"
            result = (
                f"{joins}  {leaves}",
                f"{figure.seconds:g} s, {figure.sent} datagrams, {figure.refused} of them read and rejected; "
                f"{figure.join.count} rounds, {missed} missed; {figure.suspicions} false suspicions, "
                f"{figure.failures} false deaths; {memory}",
            )
        case Rotation():
            steps = "  ".join(_seconds(duration) for duration in figure.seconds)
            noticed = (
                f"{figure.callbacks} callbacks, {figure.suspicions} suspicions, {figure.failures} deaths"
            )
            result = (
                f"steps {steps}",
                f"{figure.nodes} nodes; {noticed}, {figure.refused} datagrams rejected; afterwards "
                f"{figure.unknown_after} reject the old key",
            )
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
