"""`gossipgroups nodes --watch`: refreshes the node table until Ctrl-C.

If standard output is not a terminal, the table is reprinted whenever a node's status changes.
"""

import time
from contextlib import nullcontext
from datetime import datetime
from typing import TYPE_CHECKING, NoReturn

from rich.console import Group
from rich.live import Live
from rich.text import Text

from gossipgroups.cli.console import open_console, table
from gossipgroups.cli.options import Connection
from gossipgroups.cli.query.show import node_table, status_of
from gossipgroups.cli.query.sources import choose_source
from gossipgroups.errors import GossipError
from gossipgroups.formatting.text import printable

if TYPE_CHECKING:
    from gossipgroups.formatting.rows import Fields

POLL_INTERVAL = 1.0
"""Seconds between queries."""


def watch_nodes(connection: Connection, selector: str | None, which: str) -> NoReturn:
    """Show the nodes of a cluster until Ctrl-C. See `show_nodes` for `which`."""
    console = open_console()
    is_live = console.is_terminal and not console.is_dumb_terminal
    rows: list[Fields] = []
    last: object = None
    source = choose_source(connection, selector, with_dead=which != "live")
    with Live(console=console, auto_refresh=False) if is_live else nullcontext(console) as screen:
        while True:
            fault = ""
            try:
                rows = source.read("nodes")
            except GossipError as error:  # the node may recover, so keep showing its last state
                fault = printable(str(error))
            columns, cells, chosen = node_table(rows, which)
            caption = Text(f"{datetime.now().astimezone():%H:%M:%S}  {len(chosen)} nodes  ", "dim")
            frame = Group(table(columns, cells, ("incarnation",)), caption + Text(fault, "bold red"))
            state = (fault, [(row["node_id"], status_of(row), row["address"]) for row in chosen])
            if isinstance(screen, Live):
                screen.update(frame, refresh=True)
            elif state != last:
                screen.print(frame)
            last = state
            time.sleep(POLL_INTERVAL)
