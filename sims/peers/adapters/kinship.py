"""Runs a kinship node through its blocking API."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterable
from importlib import import_module
from typing import Any

from sims.peers.adapters import DELIVERED, JOINED, LEFT, Report

kinship = import_module("kinship")  # not installed where types are checked


class Node:
    """A node that is already running alone when `join` is called."""

    def __init__(self, name: str, address: str, report: Report) -> None:
        self.pid = os.getpid()
        self._report = report
        kinship.log_to_python()
        config = kinship.Config.lan(name=name, bind=address, insecure_plaintext=True)
        self._cluster = kinship.blocking.Cluster(config).start()
        threading.Thread(target=self._follow, args=(self._cluster.events(),), daemon=True).start()

    def join(self, seeds: list[str]) -> None:
        if seeds:
            self._cluster.join(seeds)

    def leave(self) -> None:
        self._cluster.close()

    def members(self) -> list[str]:
        return [member.name for member in self._cluster.members()]

    def broadcast(self, text: str) -> None:
        self._cluster.broadcast(text.encode())
        self._report(DELIVERED, text)  # kinship does not deliver to the sender

    def _follow(self, events: Iterable[Any]) -> None:
        for event in events:
            if isinstance(event, kinship.MemberJoined):
                self._report(JOINED, event.member.name)
            elif isinstance(event, kinship.MemberLeft | kinship.MemberDead):
                self._report(LEFT, event.member.name)
            elif isinstance(event, kinship.UserMessage):
                self._report(DELIVERED, event.data.decode())
