"""Runs a gossipgroups coordinator. Membership of one group stands for membership of the cluster."""

import os
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from gossipgroups import get_coordinator
from sims.peers.adapters import DELIVERED, JOINED, KEY_VARIABLE, LEFT, Report

GROUP = "workers"
SEED_INTERVAL = 0.05
"""Seconds until a node that runs alone calls its seed function again. The default would only add waiting."""


class Node:
    """A blocking coordinator."""

    def __init__(self, name: str, address: str, report: Report) -> None:
        self.pid = os.getpid()
        self._name = name
        self._url = f"gossip:///peers?bind={address}&keys=env:{KEY_VARIABLE}"
        self._report = report
        self._address = address
        self._seeds: list[str] = []
        self._has_seeds = threading.Event()

    def warm_up(self) -> None:
        """Do the lazy imports, because the peers' nodes already run when `join` is timed."""
        with get_coordinator(f"gossip://?keys=env:{KEY_VARIABLE}", self._name, seeds=()):
            pass

    def join(self, seeds: list[str]) -> None:
        self._start(self._url, seeds)

    def start_alone(self) -> None:
        """Become the only member of a cluster, with a seed function that is waiting for `merge`."""
        has_started, is_waiting = threading.Event(), threading.Event()

        def find_seeds() -> list[str]:
            if not has_started.is_set():
                return [self._address]
            is_waiting.set()
            self._has_seeds.wait()
            return self._seeds

        self._start(f"{self._url}&seed_interval={SEED_INTERVAL}", find_seeds)
        has_started.set()
        is_waiting.wait()

    def merge(self, seeds: list[str]) -> None:
        """Give seeds to the node of `start_alone`, which is what `join` does to the peers' nodes."""
        self._seeds = seeds
        self._has_seeds.set()

    def _start(self, url: str, seeds: list[str] | Callable[[], list[str]]) -> None:
        self._coordinator = get_coordinator(url, self._name, seeds=seeds)
        self._coordinator.watch_join_group(GROUP, lambda event: self._report(JOINED, event.member_id))
        self._coordinator.watch_leave_group(GROUP, lambda event: self._report(LEFT, event.member_id))
        self._coordinator.answer(GROUP, "broadcast", self._on_broadcast)
        self._coordinator.answer(GROUP, "echo", lambda _sender, value: value)
        self._coordinator.start()
        self._coordinator.join_group(GROUP, create=True).get()

    def leave(self) -> None:
        self._coordinator.stop()

    def members(self) -> list[str]:
        return list(self._coordinator.get_members(GROUP).get())

    def broadcast(self, text: str) -> None:
        # The sender reports last, so that our latency includes the confirmations, which the peers lack.
        if not self._coordinator.ask(GROUP, "broadcast", text).get().failed:
            self._report(DELIVERED, text)

    def query(self, running: list[str], killed: str) -> float | None:
        # Naming the recipients includes the killed member even if it has just left the view.
        replies = self._coordinator.ask(GROUP, "echo", to=[*running, killed]).get()
        return time.monotonic() if replies.failed == {killed: "gone"} else None

    def flood(self, seconds: float, concurrency: int, size: int) -> Counter[str]:
        """Ask all members to echo `size` bytes, from several threads without a pause. Return counters."""
        deadline = time.monotonic() + seconds

        def keep_asking(_: int) -> Counter[str]:
            counts: Counter[str] = Counter()
            while time.monotonic() < deadline:
                value = os.urandom(size)
                replies = self._coordinator.ask(GROUP, "echo", value).get()
                counts["calls"] += 1
                counts.update("answered" if echo == value else "corrupt" for echo in replies.values.values())
                counts.update(replies.failed.values())
            return counts

        with ThreadPoolExecutor(concurrency) as pool:
            return sum(pool.map(keep_asking, range(concurrency)), Counter())

    def stats(self) -> dict[str, Any]:
        """Return the coordinator's counters."""
        return self._coordinator.stats()

    def _on_broadcast(self, sender: str, text: str) -> None:
        if sender != self._name:
            self._report(DELIVERED, text)
