"""`gossipgroups nodes --watch`: a table of the nodes that is kept up to date until Ctrl-C.

If standard output is not a terminal, the table is printed again whenever a node has another status.
"""

from __future__ import annotations

import time
from contextlib import nullcontext
from datetime import datetime
from typing import TYPE_CHECKING, NoReturn

from rich.console import Group
from rich.live import Live
from rich.text import Text

from gossipgroups.cli.console import open_console, table
from gossipgroups.cli.options import Connection
from gossipgroups.cli.query.show import node_table
from gossipgroups.cli.query.sources import open_source
from gossipgroups.errors import GossipError
from gossipgroups.formatting.text import printable

if TYPE_CHECKING:
    from gossipgroups.formatting.rows import Fields

LOOK_SECONDS = 1.0
"""Time between two looks."""


def watch_nodes(connection: Connection, asked: str | None, which: str) -> NoReturn:
    """Show the nodes of a cluster until Ctrl-C. See `show_nodes` for `which`."""
    console = open_console()
    is_live = console.is_terminal and not console.is_dumb_terminal
    rows: list[Fields] = []
    last: object = None
    with (
        open_source(connection, asked, with_dead=which != "live") as source,
        Live(console=console, auto_refresh=False) if is_live else nullcontext(console) as screen,
    ):
        while True:
            fault = ""
            try:
                rows = source.read("nodes")
            except GossipError as error:  # it may come back, and what it said last is worth reading
                fault = printable(str(error))
            columns, cells, chosen = node_table(rows, which)
            caption = Text(f"{datetime.now().astimezone():%H:%M:%S}  {len(chosen)} nodes  ", "dim")
            drawn = Group(table(columns, cells, ("incarnation",)), caption + Text(fault, "bold red"))
            state = (fault, [(row["node_id"], row["status"], row["address"]) for row in chosen])
            if isinstance(screen, Live):
                screen.update(drawn, refresh=True)
            elif state != last:
                screen.print(drawn)
            last = state
            time.sleep(LOOK_SECONDS)
