"""The sans-I/O protocol core: no sockets, clocks, threads or global randomness. Start with `node.py`."""
