"""The protocol versions that this release works with.

Each release has a version of its own, which every node advertises in its register. A cluster upgrades one
release at a time, so a node has the rules for its own release and for the previous one. An older peer is
*outdated*: the node may misread its claims, and so run its jobs a second time. Three guards prevent that:

- A start that finds a live outdated node fails or, with `on_ready`, waits (`runtime/joining.py`).
- A running node logs an error when one appears, and runs no job while it is live (`jobs/runtime/table.py`).
- `gossipgroups check` reports it.

Outdated nodes stay in the cluster, because a node that ignored them would not know when they have gone.
"""

PROTOCOL = 0x1F
"""This release's version."""
OLDEST_PROTOCOL = 0x1E
"""The previous release's version."""
OLDEST_RELEASE = "0.13.0"
"""The release that has `OLDEST_PROTOCOL`."""
HAS_SILENT_TIMEOUT = 0x80
"""The flag beside the version of a node whose id carries its `Config.silent_timeout` (`grace.py`)."""
