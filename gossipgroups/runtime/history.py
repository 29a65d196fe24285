"""Turns a node's events into the entries of the live page's history.

Events alone would mislead. They report the state that a starting node downloads as if it had just changed,
and none reports that a suspect has recovered.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from typing import Any

import trio

from gossipgroups.config import Config
from gossipgroups.events import (
    Event,
    GroupCreated,
    MemberCapabilitiesUpdated,
    MemberJoinedGroup,
    NodeEvent,
    NodeJoined,
    NodeSuspected,
)
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import GroupRegister, MembershipRegister, NodeRegister, Register
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.status import Status


@dataclass(frozen=True, slots=True)
class NodeStarted(Event):
    """The local node started."""


@dataclass(frozen=True, slots=True)
class Found(Event):
    """The local node learnt of a group's earlier members or, without `group_id`, of earlier nodes."""

    group_id: str | None
    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class NodeRecovered(NodeEvent):
    """A suspect refuted the suspicion."""


class HistoryEntries:
    """Makes the entries of one node. The classes above are entries only, and never reach the application."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._downloaded: set[tuple[Any, ...]] = set()
        """The keys of the downloaded registers, whose events follow once they have converged."""
        self._reported_by = inf
        """When those events have come. A remaining key, such as that of a member that left, gets none."""
        self._suspects: set[NodeId] = set()

    def note_download(self, registers: Iterable[Register]) -> None:
        """Remember a part of the state that the cluster had before this node caught up."""
        self._downloaded.update(register.key for register in registers)
        self._reported_by = trio.current_time() + 2 * self._config.convergence_deadline

    def make(self, events: list[Event], snapshot: Snapshot, *, is_starting: bool) -> list[Event]:
        """Return the entries for the events, if any, that led to a snapshot."""
        if not (events or self._suspects):
            return []
        if not self._downloaded or trio.current_time() > self._reported_by:
            self._downloaded = set()  # an emptied set would keep its memory
        found: dict[str | None, list[str]] = {}
        changes: list[Event] = []
        for event in events:
            match event:
                case MemberCapabilitiesUpdated():
                    pass  # these can be very frequent
                case NodeJoined() if self._take_download(NodeRegister.KIND, event.node_id) or is_starting:
                    found.setdefault(None, []).append(event.name)
                case GroupCreated() if self._take_download(GroupRegister.KIND, event.group_id):
                    pass  # the line for its members names the group
                case MemberJoinedGroup() if self._take_download(
                    MembershipRegister.KIND, event.group_id, event.member_id
                ):
                    found.setdefault(event.group_id, []).append(event.member_id)
                case _:
                    changes.append(event)
        findings = [Found(group, tuple(sorted(names))) for group, names in found.items()]
        return [*findings, *changes, *self._find_recoveries(events, snapshot)]

    def _take_download(self, *key: object) -> bool:
        """Return whether a key's register was downloaded. Its next event reports a real change."""
        was_downloaded = key in self._downloaded
        self._downloaded.discard(key)
        return was_downloaded

    def _find_recoveries(self, events: list[Event], snapshot: Snapshot) -> list[NodeRecovered]:
        for event in events:
            if isinstance(event, NodeSuspected):
                self._suspects.add(event.node_id)
            elif isinstance(event, NodeEvent):  # it has failed or left, and would return by joining
                self._suspects.discard(event.node_id)
        recoveries = []
        for node_id in sorted(self._suspects):
            node = snapshot.registers.get(node_id)
            if node is None or node.status is not Status.SUSPECT:
                self._suspects.remove(node_id)
            if node is not None and node.status is Status.ALIVE:
                recoveries.append(NodeRecovered(node_id, node.name, node.address))
        return recoveries
