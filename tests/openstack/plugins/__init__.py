"""Plugins for the services' own extension points, which supply items and record who works on them."""

import os
import time
from pathlib import Path

ITEMS = range(60)


def record(items):
    """Append to this process's work log, in the directory of its instance."""
    with Path(f"work.{os.getpid()}").open("a") as log:
        log.write("".join(f"{time.monotonic()} {item}\n" for item in items))
