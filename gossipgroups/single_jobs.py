"""The released import path of `run_in_one`."""

from gossipgroups.jobs import run_in_one

__all__ = ["run_in_one"]
