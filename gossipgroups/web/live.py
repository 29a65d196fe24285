"""What the live page shows, as one JSON text that all its readers share.

A reader gets the whole state whenever it has changed, and never a list of changes. So one that is slow or was
away skips what lies between, and nothing waits for it. The text has a bounded size: of very many groups,
members and nodes it has the first ones, and the number of all.
"""

from __future__ import annotations

import json
import threading
import time
from collections.abc import AsyncGenerator
from dataclasses import fields
from itertools import chain, islice
from math import inf
from operator import is_not
from sys import intern

import anyio
import anyio.to_thread

from gossipgroups.api.base import CoordinatorBase
from gossipgroups.events import Event
from gossipgroups.formatting.rows import Fields, member_row, node_row
from gossipgroups.formatting.text import describe
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.status import Status
from gossipgroups.web.source import Source, handle_of

INTERVAL = 0.25
"""Seconds between two looks for changes, and the shortest time between two texts."""
MAX_NODES = 500
"""Nodes that are shown, and as many that are gone."""
MAX_GROUPS = 100
"""Groups that are shown."""
MAX_MEMBERS = 100
"""Members of each group that are shown."""


class LiveState:
    """Makes the text anew when something has changed, at most once in an `INTERVAL`."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._making = threading.Lock()
        """Held while one of the readers makes the text."""
        self._made_of: tuple[object, ...] = ()
        self._made_at = -inf
        self._text = ""

    async def texts(self, seconds: float = inf) -> AsyncGenerator[str, None]:
        """Yield the text now and after each change, until `seconds` have passed or the server stops."""
        text = ""
        deadline = anyio.current_time() + seconds
        while not self._source.is_over and anyio.current_time() < deadline:
            if self._has_changed() and time.monotonic() >= self._made_at + INTERVAL:
                await self._make()
            if text != self._text:
                text = self._text
                yield text
            await anyio.sleep(INTERVAL)

    async def _make(self) -> None:
        if self._making.acquire(blocking=False):
            try:
                # In a thread: thousands of members take a while.
                self._made_of, self._text = await anyio.to_thread.run_sync(self._describe)
                self._made_at = time.monotonic()
            finally:
                self._making.release()

    def _describe(self) -> tuple[tuple[object, ...], str]:
        made_of = self._parts()  # first, so that a change that comes meanwhile is not missed
        phase, coordinator = self._source.phase, self._source.coordinator
        state: Fields = {}
        # A forked child has a coordinator that does not run there, and cannot be asked.
        if coordinator is not None and not handle_of(coordinator).is_forked:
            state = _state(coordinator)
        return made_of, json.dumps({"phase": phase, **state})

    def _has_changed(self) -> bool:
        parts = self._parts()
        return len(parts) != len(self._made_of) or any(map(is_not, parts, self._made_of))

    def _parts(self) -> tuple[object, ...]:
        """What the text depends on. All of these are frozen, so after a change there are other objects."""
        phase, coordinator = intern(self._source.phase), self._source.coordinator
        if coordinator is None:
            return (phase,)
        handle = handle_of(coordinator)
        return phase, handle.snapshot, handle.history, handle.stats.is_reachable


def _state(coordinator: CoordinatorBase) -> Fields:
    handle = handle_of(coordinator)
    snapshot, history, stats = handle.snapshot, handle.history, coordinator.stats()
    return {
        "member_id": coordinator.member_id,
        "cluster": handle.settings.cluster,
        "reachable": stats["reachable"],
        "convergence": stats["convergence"] | {"within": list(stats["convergence"]["within"].items())},
        **_nodes(snapshot),
        "group_count": len(snapshot.views),
        "groups": [
            {
                "group_id": group,
                "count": len(snapshot.view(group)),
                "members": [
                    member_row(snapshot, group, each) for each in sorted(snapshot.view(group))[:MAX_MEMBERS]
                ],
            }
            for group in sorted(snapshot.views)[:MAX_GROUPS]
        ],
        "history": [_happened(at, event) for at, event in zip(*history, strict=True)],
    }


def _nodes(snapshot: Snapshot) -> Fields:
    """Return the first nodes, those that need attention before the others, and how many there are.

    A restarted process is a new node. The one before is dead for a day, and is no news.
    """
    nodes = snapshot.nodes()
    names = {each.name for each in nodes if each.status.live}
    gone = [
        each for each in nodes if not each.status.live and (each.status is Status.LEFT or each.name in names)
    ]
    here = {
        status: [each for each in nodes if each.status is status and (status.live or each.name not in names)]
        for status in (Status.DEAD, Status.SUSPECT, Status.ALIVE)
    }
    return {
        "counts": {str(status): len(here[status]) for status in sorted(here)},
        "nodes": [node_row(each) for each in islice(chain.from_iterable(here.values()), MAX_NODES)],
        "gone_count": len(gone),
        "gone": [node_row(each) for each in gone[:MAX_NODES]],
    }


def _happened(at: float, event: Event) -> Fields:
    name = type(event).__name__
    values = {each.name: getattr(event, each.name) for each in fields(event)}
    return {"time": at, "event": name, "text": describe(name, values)}
