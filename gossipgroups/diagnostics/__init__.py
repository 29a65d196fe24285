"""Finds out why a node or a cluster does not work: what `gossipgroups check` looks at, and what follows."""
