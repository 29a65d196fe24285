"""The command line: `gossipgroups`, or `python -m gossipgroups.cli`.

This package can be imported without click and rich, so that `main` can say that they are missing.
"""

from __future__ import annotations

import os
import signal
import sys

EXTRA = ("click", "rich")
"""The packages that the extra `cli` installs."""


def main() -> None:
    """Run the command line on `sys.argv`. Exits with status 2 when the extra `cli` is not installed."""
    if os.getpid() == 1:
        # The kernel discards signals that PID 1 of a container has no handler for, so emulate the default.
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
    try:
        from gossipgroups.cli.commands import gossipgroups  # noqa: PLC0415  (it needs the extra)

        gossipgroups(prog_name="gossipgroups")
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
    except ModuleNotFoundError as error:
        missing = (error.name or "").partition(".")[0]
        if missing not in EXTRA:
            raise
        print(
            f"the command line needs {missing}, which is not there; "
            "install it with: pip install 'gossipgroups[cli]'",
            file=sys.stderr,
        )
        sys.exit(2)
