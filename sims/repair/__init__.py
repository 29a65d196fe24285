"""Repairs between prepared replicas: whether they converge, how soon, and with how many bytes."""
