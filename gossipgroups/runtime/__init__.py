"""Runs a sans-I/O node on a transport, and connects it to the application."""
