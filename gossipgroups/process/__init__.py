"""Lives in the application's process: the gossip thread with its loop and futures, forks, logs and clocks.

The modules that end in `_internals` hold the uses of private names of trio and `threading`.
"""
