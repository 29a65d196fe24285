"""`python -m sims run`, and its comparisons with real processes and with `sims.replay`."""

import sys
from importlib import import_module

MOVED = "document faults figures options output recording scenario summary values views"
"""Modules of `gossipgroups.simulator` that were released in this package. Scripts can still import them."""
for _name in MOVED.split():
    globals()[_name] = sys.modules[f"{__name__}.{_name}"] = import_module(f"gossipgroups.simulator.{_name}")
