"""Formats a summary as text, as a table for the page, and as JSON."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict
from math import inf
from textwrap import fill, wrap
from typing import Any

from gossipgroups.config import PRESETS
from gossipgroups.parsing import is_duration
from gossipgroups.simulator.figures import Figures
from gossipgroups.simulator.scenario import Phase, Scenario, node_name
from gossipgroups.simulator.summary import Summary
from gossipgroups.simulator.tables import Table, shown
from gossipgroups.testing.latency import Uniform

COLUMNS = (
    ("", "nodes"),
    ("leave", "p50"),
    ("leave", "max"),
    ("join", "p50"),
    ("join", "max"),
    ("uncon-", "verged"),
    ("false", "leaves"),
    ("reco-", "very"),
    ("sent", "pkt/s"),
    ("sent", "kB/s"),
    ("peak", "kB/s"),
)
"""Headings in two lines, so that the table fits in 80 columns."""
WIDTH = 80
LEGEND = (
    "Times are seconds. Leave and join: from the cause to each callback. Unconverged: callbacks delivered at "
    "the deadline. False leaves: not explained by a fault; late ones are, but arrived after it. Evicted: "
    "dropped although the process had not exited. Recovery: from the fault's last action until every view is "
    "correct. Traffic: UDP per node; peak is the busiest second of any node."
)
MAX_LISTED = 8
"""The text lists this many nodes or seeds. The JSON has all of them."""


def describe(scenario: Scenario) -> str:
    """Describe the cluster and its network in one sentence."""
    zones = f" in {len(scenario.zones)} zones" if len(scenario.zones) > 1 else ""
    preset = asdict(PRESETS[scenario.preset]())
    overrides = [
        f"{name}={value:g}{'s' * is_duration(name)}"
        for name, value in asdict(scenario.config).items()
        if value != preset[name]
    ]
    latency = f"latency {_milliseconds(scenario.latency)}"
    if scenario.zone_latency != scenario.latency:
        latency += f" ({_milliseconds(scenario.zone_latency)} between zones)"
    size = _counted(scenario.nodes, "node") + zones
    settings = [size, f"{scenario.preset} preset", *overrides, latency, f"{100 * scenario.loss:g}% loss"]
    return f"{', '.join(settings)}, {scenario.duration:g} s"


def describe_runs(seeds: Sequence[int]) -> str:
    """Say which runs the figures cover."""
    if len(seeds) == 1:
        return f"Seed {seeds[0]}."
    return f"Seeds {seeds[0]} to {seeds[-1]}, pooled: leave counts are totals, and recovery is the slowest."


def _milliseconds(latency: Uniform) -> str:
    return (
        "-".join(dict.fromkeys(f"{1000 * bound:g}" for bound in (latency.shortest, latency.longest))) + " ms"
    )


def _is_fault(phase: Phase) -> bool:
    return bool(phase.outages) and phase.start >= 0


def _title(phase: Phase) -> str:
    """Return a phase's title, preceded by its time if it is a fault."""
    return f"at {phase.start:g} s: {phase.title}" if _is_fault(phase) else phase.title


def _number(value: float | None, scale: float = 1.0) -> str:
    return "-" if value is None else shown(round(value * scale, 3))


def _cells(figures: Figures, observed: float) -> list[str]:
    """Format one row. The run continued for `observed` seconds after the phase's last action."""
    recovery = figures.recoveries.longest
    unconverged = f"{figures.unconverged / figures.callbacks:.0%}" if figures.callbacks else "-"
    return [
        shown(figures.nodes),
        _number(figures.leaves.median),
        _number(figures.leaves.longest),
        _number(figures.joins.median),
        _number(figures.joins.longest),
        "<1%" if figures.unconverged and unconverged == "0%" else unconverged,
        shown(figures.false_leaves),
        f">{_number(observed)}" if recovery == inf else _number(recovery),
        _number(figures.rate(figures.datagrams)),
        _number(figures.rate(figures.sent_bytes), 0.001),
        _number(figures.peak_bytes, 0.001),
    ]


def _rows(scenario: Scenario, summary: Summary) -> list[dict[str, list[str]]]:
    return [
        {side: _cells(figures, scenario.duration - phase.end) for side, figures in sides.items()}
        for phase, sides in zip(scenario.phases, summary, strict=True)
    ]


def _total(sides: dict[str, Figures]) -> Figures:
    total = Figures(runs=0)
    for figures in sides.values():
        total.pool(figures)
    return total


def _names(slots: Iterable[int]) -> list[str]:
    return [node_name(slot) for slot in sorted(slots)]


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'s' * (count != 1)}"


def _listed(items: Sequence[object]) -> str:
    return ", ".join(map(str, items[:MAX_LISTED])) + ", ..." * (len(items) > MAX_LISTED)


def _evictions(phase: Phase, sides: dict[str, Figures]) -> str:
    """Count a phase's leaves and name the evicted nodes. Returns "" if it has no fault and no leave."""
    total = _total(sides)
    if not sides or not (total.leave_callbacks or _is_fault(phase)):
        return ""
    leaves = _counted(total.leave_callbacks, "leave callback")
    if total.late_leaves:
        leaves += f" ({total.late_leaves:,} late)"
    if not total.evicted:
        return f"{leaves}; no node evicted"
    text = f"{leaves}; {_counted(len(total.evicted), 'node')} evicted ({_listed(_names(total.evicted))})"
    if (runs := max(figures.runs for figures in sides.values())) > 1:
        seeds = sorted(total.evicted_in_seeds)
        text += f" in {len(seeds):,} of {runs:,} runs (seed{'s' * (len(seeds) > 1)} {_listed(seeds)})"
    return text


def _legend(summary: Summary) -> str:
    """Explain the columns."""
    if any(figures.recoveries.longest == inf for sides in summary for figures in sides.values()):
        return (
            f"{LEGEND} A > means that callbacks were still missing at the end; try a longer --duration, or "
            "more --seed-nodes if a node started while no seed was reachable."
        )
    return LEGEND


def text(scenario: Scenario, summary: Summary, source: str) -> str:
    """Return the summary for a terminal. `source` says where the figures come from."""
    return "\n".join(_lines(scenario, summary, source))


def _lines(scenario: Scenario, summary: Summary, source: str) -> Iterator[str]:
    headings = list(zip(*COLUMNS, strict=True))
    rows = _rows(scenario, summary)
    every_row = [*headings, *(cells for sides in rows for cells in sides.values())]
    widths = [max(map(len, column)) for column in zip(*every_row, strict=True)]

    def line(label: str, cells: Sequence[str]) -> str:
        return f"  {label:8}" + "".join(
            cell.rjust(width + 1) for cell, width in zip(cells, widths, strict=True)
        )

    yield fill(f"{describe(scenario)}. {source}", WIDTH, break_on_hyphens=False)
    yield ""
    yield from (line("", heading) for heading in headings)
    for phase, sides, cells in zip(scenario.phases, summary, rows, strict=True):
        yield _title(phase)
        yield from (line(side, cells[side]) for side in sides)
        yield from wrap(_evictions(phase, sides), WIDTH, initial_indent="  ", subsequent_indent="    ")
        if not sides:
            yield "  no node is running"
    yield ""
    yield fill(_legend(summary), WIDTH)


def table(scenario: Scenario, summary: Summary, source: str) -> Table:
    """Return the summary for the page."""
    columns = ("phase", "side", *(" ".join(column).replace("- ", "").strip() for column in COLUMNS))
    rows = tuple(
        ("" if index else _title(phase), side, *cells)
        for phase, sides in zip(scenario.phases, _rows(scenario, summary), strict=True)
        for index, (side, cells) in enumerate(sides.items())
    )
    notes = [
        f"{_title(phase)[0].upper()}{_title(phase)[1:]}: {evictions}."
        for phase, sides in zip(scenario.phases, summary, strict=True)
        if (evictions := _evictions(phase, sides))
    ]
    return Table(source, columns, rows, " ".join([*notes, _legend(summary)]))


def leaves_json(sides: dict[str, Figures]) -> dict[str, Any]:
    """Return the leave counts and evicted nodes of a phase, over both sides."""
    total = _total(sides)
    return {
        "leave_callbacks": total.leave_callbacks,
        "false_leaves": total.false_leaves,
        "late_leaves": total.late_leaves,
        "evicted": _names(total.evicted),
    }


def as_json(scenario: Scenario, summary: Summary) -> dict[str, Any]:
    """Return the scenario and its figures as a JSON object."""
    return {
        "nodes": scenario.nodes,
        "zones": scenario.zones,
        "seed_nodes": scenario.seed_nodes,
        "latency": asdict(scenario.latency),
        "zone_latency": asdict(scenario.zone_latency),
        "loss": scenario.loss,
        "preset": scenario.preset,
        "config": asdict(scenario.config),
        "duration": scenario.duration,
        "phases": [
            {
                "title": phase.title,
                "start": phase.start,
                "end": end,
                "last_action": phase.end if phase.outages else None,
                "affected": _names(phase.slots),
                **leaves_json(sides),
                "evicted_in_seeds": sorted(_total(sides).evicted_in_seeds),
                "sides": {side: figures.json() for side, figures in sides.items()},
            }
            for phase, end, sides in zip(scenario.phases, scenario.window_ends(), summary, strict=True)
        ],
    }
