"""Runs blocking programs in virtual time. See `docs/testing-threads.md`."""
