"""Compares gossipgroups with Serf and kinship on this machine: `python -m sims.peers`."""
