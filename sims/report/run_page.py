"""The released location of `gossipgroups.simulator.run_page`."""

from gossipgroups.simulator.run_page import run_page

__all__ = ["run_page"]
