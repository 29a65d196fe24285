"""A program's own TCP on the simulated network: `sockets=True`."""
