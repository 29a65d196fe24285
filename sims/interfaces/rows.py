"""One comparison with its samples, and the table of a section."""

from collections.abc import Iterable
from dataclasses import dataclass
from statistics import median, quantiles

from gossipgroups.formatting.tables import Cell, shown
from sims.interfaces.subjects import Section
from sims.tables import Table

CPU, ELAPSED, VIRTUAL = "CPU", "elapsed", "virtual"
"""The measures that are in seconds."""
BYTES = "bytes"
TIME_UNITS = ((1.0, "s"), (1e-3, "ms"), (1e-6, "µs"))
BYTE_UNITS = ((2.0**20, "MiB"), (2.0**10, "KiB"), (1.0, "B"))


@dataclass(frozen=True, slots=True)
class Row:
    """A comparison. `ours` and `theirs` have one sample for each round."""

    what: str
    measure: str
    ours: list[float]
    baseline: str
    theirs: list[float]

    def cells(self) -> tuple[Cell, ...]:
        """A machine's speed drifts, so the ratio is the median of the ratios within each round."""
        ratios = [ours / theirs for ours, theirs in zip(self.ours, self.theirs, strict=True)]
        spread = None
        if len(ratios) > 1:
            low, _, high = quantiles(ratios, method="inclusive")
            spread = f"{shown(low)} to {shown(high)}"
        ours, theirs = self._format_median(self.ours), self._format_median(self.theirs)
        return self.what, self.measure, ours, self.baseline, theirs, median(ratios), spread

    def _format_median(self, samples: list[float]) -> str:
        value = median(samples)
        units = BYTE_UNITS if self.measure == BYTES else TIME_UNITS
        scale, unit = next((entry for entry in units if value >= entry[0]), units[-1])
        return f"{shown(value / scale)} {unit}"


def table(section: Section, rows: Iterable[Row]) -> Table:
    columns = (section.heading, "measure", "ours", "baseline", "theirs", "ratio", "quartiles")
    return Table(section.title, columns, tuple(row.cells() for row in rows))
