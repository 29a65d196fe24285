"""Lays out tables for pipes and files, which need neither wrapping nor styles.

A rich table would take seconds for 10,000 rows.
"""

__lazy_modules__ = ["rich.cells"]  # aSCII needs no rich

from collections.abc import Sequence

from rich.cells import cell_len

from gossipgroups.formatting.text import printable

GAP = "   "


def format_table(
    columns: Sequence[str], rows: Sequence[Sequence[str]], numbers: Sequence[str], encoding: str
) -> str:
    """Return a table like that of `console.table`. The columns named in `numbers` are right-aligned."""
    aligned = [
        _align(cells, encoding, is_number=cells[0] in numbers) for cells in zip(columns, *rows, strict=True)
    ]
    header, *body = map(GAP.join, zip(*aligned, strict=True))
    rule = "─" if encoding.lower().startswith("utf") else "-"
    return "\n".join([header, rule * len(header), *body])


def _align(cells: Sequence[str], encoding: str, *, is_number: bool) -> list[str]:
    """Escape the cells of one column, and pad them to the same width on a screen."""
    pad = str.rjust if is_number else str.ljust
    text = "".join(cells)
    if text.isascii() and text.isprintable():
        width = max(map(len, cells))
        return [pad(cell, width) for cell in cells]

    escaped = [printable(cell).encode(encoding, "backslashreplace").decode(encoding) for cell in cells]
    widths = list(map(cell_len, escaped))
    widest = max(widths)
    return [pad(cell, len(cell) + widest - width) for cell, width in zip(escaped, widths, strict=True)]
