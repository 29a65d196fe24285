"""Immutable tables that render to HTML."""

from collections.abc import Iterator
from dataclasses import dataclass
from html import escape

Cell = str | int | float | None


@dataclass(frozen=True, slots=True)
class Table:
    """A table with a title and an optional footnote."""

    title: str
    columns: tuple[str, ...]
    rows: tuple[tuple[Cell, ...], ...]
    note: str = ""

    def __post_init__(self) -> None:
        for row in self.rows:
            if len(row) != len(self.columns):
                raise ValueError(f"table {self.title!r}: {row} has {len(row)} cells, not {len(self.columns)}")

    def html(self) -> str:
        """Render as HTML."""
        return "".join(self._html())

    def _html(self) -> Iterator[str]:
        yield f"<table><caption>{escape(self.title)}</caption><thead><tr>"
        kinds = [' class="text"' if self._is_text(at) else "" for at in range(len(self.columns))]
        for column, kind in zip(self.columns, kinds, strict=True):
            yield f'<th scope="col"{kind}>{escape(column)}</th>'
        yield "</tr></thead><tbody>"
        for row in self.rows:
            yield "<tr>"
            for cell, kind in zip(row, kinds, strict=True):
                yield f"<td{kind}>{escape(shown(cell))}</td>"
            yield "</tr>"
        yield "</tbody></table>"
        if self.note:
            yield f'<p class="note">{escape(self.note)}</p>'

    def _is_text(self, at: int) -> bool:
        return any(isinstance(row[at], str) for row in self.rows)


def shown(cell: Cell) -> str:
    """Format a cell, rounding numbers to three significant digits but keeping all integer digits."""
    if cell is None:
        return "–"
    if isinstance(cell, str):
        return cell
    if isinstance(cell, int) or abs(cell) >= 100:
        return f"{cell:,.0f}"
    return f"{cell:.3g}"
