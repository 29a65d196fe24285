"""Helpers for reading and grouping result rows."""

from collections.abc import Iterable, Mapping

from gossipgroups.formatting.tables import Cell


def number(row: Mapping[str, Cell], column: str) -> float:
    """Return the number in a column. Raises `TypeError` if the cell is not numeric."""
    cell = row[column]
    if not isinstance(cell, int | float):
        raise TypeError(f"expected a number in column {column}, got {cell!r}")
    return cell


def numbers(rows: Iterable[Mapping[str, Cell]], column: str) -> list[float]:
    """Return the numbers in a column, skipping missing values."""
    return [number(row, column) for row in rows if row[column] is not None]


def grouped[Row: Mapping[str, Cell]](rows: Iterable[Row], *columns: str) -> dict[tuple[Cell, ...], list[Row]]:
    """Group rows by their values in these columns. Groups and rows keep their order."""
    groups: dict[tuple[Cell, ...], list[Row]] = {}
    for row in rows:
        groups.setdefault(tuple(row[column] for column in columns), []).append(row)
    return groups
