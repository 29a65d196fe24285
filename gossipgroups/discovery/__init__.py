"""Finds other coordinators: seeds, DNS, mDNS, and the per-user directory with its default key."""
