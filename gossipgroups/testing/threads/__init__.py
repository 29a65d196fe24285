"""Runs blocking programs in virtual time. See docs/testing.md#simulated-threads."""
