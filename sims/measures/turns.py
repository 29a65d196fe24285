"""Counts turns, which dominate the CPU time of a change when each node has its own process."""

from collections import Counter

from sims.engine import Process, Watcher


class Turns(Watcher):
    """The turns of each process."""

    def __init__(self) -> None:
        self.counts: Counter[Process] = Counter()

    def turned(self, process: Process) -> None:
        self.counts[process] += 1
