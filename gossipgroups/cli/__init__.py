"""The command line: `gossipgroups`, or `python -m gossipgroups.cli`.

This package can be imported without click and rich, so that `main` can report that they are missing.
"""

import signal
import sys

from gossipgroups.cli.signals import reset_signals
from gossipgroups.extras import describe_missing

EXTRA = ("click", "rich")
"""Packages installed by the `cli` extra."""


def main() -> None:
    """Run the command line on `sys.argv`. Exit with status 2 if the `cli` extra is not installed."""
    reset_signals()
    try:
        from gossipgroups.cli.commands import gossipgroups  # noqa: PLC0415  (optional dependency)

        gossipgroups(prog_name="gossipgroups")
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
    except ModuleNotFoundError as error:
        missing = (error.name or "").partition(".")[0]
        if missing not in EXTRA:
            raise
        print(describe_missing("the command line", missing, "cli"), file=sys.stderr)
        sys.exit(2)
