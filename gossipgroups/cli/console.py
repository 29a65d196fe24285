"""Rich consoles and tables. Redirected output has no control codes, wrapping or truncation."""

import sys
from collections.abc import Iterable, Sequence

from rich import box
from rich.console import Console
from rich.table import Table
from rich.text import Text

from gossipgroups.formatting.text import printable

UNBOUNDED = 10_000
"""Console width for redirected output, large enough that rows never wrap."""


def open_console() -> Console:
    """Return a console for standard output."""
    terminal = sys.stdout.isatty()
    return Console(
        force_terminal=None if terminal else False,
        width=None if terminal else UNBOUNDED,
        highlight=False,
        markup=False,
        emoji=False,
    )


def table(
    columns: Sequence[str] = (), rows: Iterable[Sequence[str]] = (), numbers: Sequence[str] = ()
) -> Table:
    """Return a table of text. The columns named in `numbers` are right-aligned."""
    result = Table(box=box.SIMPLE_HEAD, pad_edge=False, show_edge=False, header_style="bold")
    for column in columns:
        result.add_column(column, justify="right" if column in numbers else "left", overflow="fold")
    for row in rows:
        result.add_row(*(Text(printable(cell)) for cell in row))
    return result
