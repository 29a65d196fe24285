"""Group state: the CRDT replica, the views derived from it, and the rules for operations."""
