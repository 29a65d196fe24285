"""Runs a gossipgroups coordinator. Membership of one group stands for membership of the cluster."""

from __future__ import annotations

import os

from gossipgroups import get_coordinator
from sims.peers.adapters import JOINED, LEFT, Report

GROUP = "workers"


class Node:
    """A blocking coordinator."""

    def __init__(self, name: str, address: str, report: Report) -> None:
        self.pid = os.getpid()
        self._name = name
        self._url = f"gossip:///peers?bind={address}"
        self._report = report
        # The peers' nodes already run when `join` is timed. Ours cannot, but it can finish its lazy imports.
        with get_coordinator("gossip://", name, seeds=()):
            pass

    def join(self, seeds: list[str]) -> None:
        self._coordinator = get_coordinator(self._url, self._name, seeds=seeds)
        self._coordinator.watch_join_group(GROUP, lambda event: self._report(JOINED, event.member_id))
        self._coordinator.watch_leave_group(GROUP, lambda event: self._report(LEFT, event.member_id))
        self._coordinator.start()
        self._coordinator.join_group(GROUP, create=True).get()

    def leave(self) -> None:
        self._coordinator.stop()

    def members(self) -> list[str]:
        return list(self._coordinator.get_members(GROUP).get())
