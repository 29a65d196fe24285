"""The released location of `gossipgroups.simulator.tables`."""

from gossipgroups.simulator.tables import Cell, Table, shown

__all__ = ["Cell", "Table", "shown"]
