"""Experiments that no longer exist, but whose saved results must still open.

The code that tabulated their rows is gone, so their tables are read back from the run's `tables.md`.
"""

import re
from dataclasses import dataclass

from gossipgroups.formatting.tables import Cell, shown
from sims.tables import Table

_TABLE = re.compile(
    r"\*\*(?P<title>.+)\*\*\n\n(?P<lines>(?:\|.*\n){2,})(?:\n(?P<note>(?!\*\*).+)\n)?\n?",
)


@dataclass(frozen=True, slots=True)
class Removed:
    """What the report says about a removed experiment. The fields are those of `Experiment`."""

    name: str
    title: str
    source: str
    about: str


REMOVED = {
    removed.name: removed
    for removed in (
        Removed(
            "rapid_crash",
            "Rapid: ten crashes among 1,000 nodes",
            "Suresh et al., Stable and Consistent Membership at Scale with Rapid, USENIX ATC 2018",
            "Ten machines of an idle cluster are lost together. The experiment counts the views in which "
            "their members leave, and measures each node's traffic for two minutes.\n\n"
            "Its replacement is python -m sims.experiments.rapid --views.",
        ),
        Removed(
            "crashes",
            "Crashes: time to the first probe and to the last callback",
            "targets derived from one probe per second plus the time to refute",
            "Processes or whole machines crash one at a time under packet loss. The experiment measures the "
            "time to the first ping of the crashed node and to the last MemberLeftGroup event.\n\n"
            "Its replacement is python -m sims.experiments.detection --nodes 128.",
        ),
        Removed(
            "lossy",
            "False deaths under packet loss",
            "goal: no false death in 200 hours of 5 % loss",
            "Each cluster runs for an hour under packet loss, without crashes or stalls.\n\n"
            "Its replacement is python -m sims run --nodes 32 --loss 5% --duration 1h.",
        ),
        Removed(
            "regions",
            "Five regions: changes, crashes, partitions and idle traffic",
            "the lower bound on convergence time at these latencies",
            "Nodes run in Washington, Frankfurt, Tokyo, Sydney and São Paulo, with one cloud provider's "
            "measured latencies and the lan and wan presets.\n\n"
            "Its replacement is python -m sims run, with --zones and --zone-latency.",
        ),
        Removed(
            "overload",
            "Overload and recovery",
            "the recovery bounds that the timers imply",
            "All nodes, or a quarter of them, are starved of CPU. The experiment measures the time from the "
            "end of the overload until the cluster has recovered.\n\n"
            "Its replacement is tests/protocol/swim/test_cpu_starvation.py.",
        ),
        Removed(
            "restarts",
            "Restarts in a cluster with many tombstones",
            "a cluster without tombstones",
            "Five coordinators run continuously while a sixth is killed and restarted with the same address "
            "and member id. The experiment measures whether the sixth starts with a complete view, whether "
            "it can join, and the total cost of a restart.",
        ),
    )
}


def read_tables(markdown: str) -> list[Table]:
    """Parse tables that `Table.markdown` wrote. Raises `ValueError` unless the text is only such tables."""
    if not markdown or _TABLE.sub("", markdown):
        raise ValueError("the saved tables are damaged")
    tables = []
    for match in _TABLE.finditer(markdown):
        columns, alignments, *lines = map(_split_cells, match["lines"].splitlines())
        rows = tuple(
            tuple(
                _number(cell) if alignment == "--:" else cell
                for cell, alignment in zip(line, alignments, strict=True)
            )
            for line in lines
        )
        tables.append(Table(match["title"], columns, rows, match["note"] or ""))
    return tables


def _split_cells(line: str) -> tuple[str, ...]:
    cells = line.removeprefix("| ").removesuffix(" |").split(" | ")
    return tuple(cell.replace("\\|", "|") for cell in cells)


def _number(cell: str) -> Cell:
    return None if cell == shown(None) else float(cell.replace(",", ""))
