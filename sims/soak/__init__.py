"""Soak tests, which check for leaks under sustained load."""
