"""The released location of `gossipgroups.simulator.reading`."""

from gossipgroups.simulator.reading import read_text

__all__ = ["read_text"]
