"""Lays out a table as plain text of a given width, without truncating a cell or breaking a word.

Headings wrap, and long cells take two lines if that helps. A table that is still too wide continues in
further blocks, each of which repeats the columns that identify a row.
"""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import count, zip_longest
from textwrap import wrap

GAP = "  "
HEADING_LINES = 3
SHORT_HEADING, SHORT_CELL = 6, 16
"""Texts of up to this many characters never wrap."""
_GLUE = "\N{NO-BREAK SPACE}"


@dataclass(frozen=True, slots=True)
class Column:
    """A heading and its formatted cells. Text is aligned left, and numbers right."""

    heading: str
    cells: Sequence[str]
    is_text: bool


_Sized = tuple[Column, int]


def lay_out(columns: Sequence[Column], width: int) -> str:
    """Return the table in as few blocks as possible."""
    natural = [(column, max(map(len, (column.heading, *column.cells)))) for column in columns]
    layouts = [
        _split(sized, width)
        for sized in (
            natural,
            *(
                [(column, _narrowest(column, lines, (width - len(GAP)) // 2)) for column in columns]
                for lines in (1, 2)
            ),
        )
    ]
    blocks = min(layouts, key=lambda blocks: (max(width, *map(_width, blocks)), len(blocks)))
    return "\n\n".join("\n".join(_lines(block)) for block in blocks)


def _wrap(text: str, width: int) -> list[str]:
    # A short remark in brackets, such as a range, is easier to read in one piece.
    glued = re.sub(r"\([^()]{1,20}\)", lambda match: match[0].replace(" ", _GLUE), text)
    lines = wrap(glued, max(1, width), break_long_words=False, break_on_hyphens=False)
    return [line.replace(_GLUE, " ") for line in lines] or [""]


def _narrowest(column: Column, cell_lines: int, limit: int) -> int:
    """Return the least width at which each cell takes `cell_lines`, or more lines if that exceeds `limit`."""

    def needed(text: str, lines: int, least: int) -> int:
        fitting = next(width for width in count(least) if width >= limit or len(_wrap(text, width)) <= lines)
        return max(map(len, _wrap(text, fitting)))

    cells = (needed(cell, cell_lines, SHORT_CELL) for cell in set(column.cells))
    return max([needed(column.heading, HEADING_LINES, SHORT_HEADING), *cells])


def _width(block: Sequence[_Sized]) -> int:
    return sum(width + len(GAP) for _, width in block) - len(GAP)


def _split(sized: list[_Sized], width: int) -> list[list[_Sized]]:
    """Divide the columns into blocks."""
    keys = sized[:1]
    while _has_equal_rows(keys) and len(keys) < len(sized) and _width(sized[: len(keys) + 1]) <= 0.6 * width:
        keys = sized[: len(keys) + 1]
    # A heading that occurs twice, such as "max", refers to the column before it, so the two stay together.
    uses = Counter(column.heading.strip() for column, _ in sized)
    runs: list[list[_Sized]] = []
    for entry in sized[len(keys) :]:
        column, _ = entry
        if runs and uses[column.heading.strip()] > 1 and _width([*keys, *runs[-1], entry]) <= width:
            runs[-1].append(entry)
        else:
            runs.append([entry])
    blocks = [keys.copy()]
    for run in runs:
        if len(blocks[-1]) > len(keys) and _width([*blocks[-1], *run]) > width:
            blocks.append(keys.copy())
        blocks[-1] += run
    return blocks


def _has_equal_rows(block: Sequence[_Sized]) -> bool:
    rows = list(zip(*(column.cells for column, _ in block), strict=True))
    return len(set(rows)) < len(rows)


def _lines(block: Sequence[_Sized]) -> Iterator[str]:
    def join(parts: Sequence[str]) -> str:
        return GAP.join(
            part.ljust(width) if column.is_text else part.rjust(width)
            for part, (column, width) in zip(parts, block, strict=True)
        ).rstrip()

    headings = [_wrap(column.heading, width)[::-1] for column, width in block]
    yield from map(join, reversed(list(zip_longest(*headings, fillvalue=""))))
    yield join(["-" * width for _, width in block])
    for row in zip(*([_wrap(cell, width) for cell in column.cells] for column, width in block), strict=True):
        yield from map(join, zip_longest(*row, fillvalue=""))
