"""Scenarios with their expected traces. See README.md."""
