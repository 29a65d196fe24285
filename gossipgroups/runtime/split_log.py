"""Warns of what can lead to a split cluster: a delayed key switch, and a seed's closed port."""

from __future__ import annotations

from math import inf

from gossipgroups.errors import name_list
from gossipgroups.logs import logger
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node

KEY_REMINDER = 600.0
"""Seconds between warnings while a key switch waits."""
CLOSED_SECONDS = 20.0
"""How long a seed's port must stay closed. A restart takes less time."""


class SplitLog:
    """The warnings of the coordinator called `name`."""

    def __init__(self, name: str, node: Node) -> None:
        self._name, self._node = name, node
        self._remind_at = -inf
        self._closed: dict[Address, tuple[float, float]] = {}
        """For each seed whose port is closed, when to warn and when it was last found closed."""

    def check_keys(self, now: float) -> None:
        """Warn if this node does not use its first key, because peers lack it."""
        choice = self._node.key_choice
        if not choice.waits_for:
            self._remind_at = -inf
        elif now >= self._remind_at and choice.preferred is not None:
            self._remind_at = now + KEY_REMINDER
            logger.warning(
                "key %(key)s is missing on %(nodes)s, so coordinator %(coordinator)r does not use it yet; "
                "add it there before you remove any key",
                coordinator=self._name,
                key=choice.preferred.ids[0],
                nodes=name_list(choice.waits_for),
            )

    def on_refused(self, address: Address, now: float) -> None:
        """Warn once if another seed's machine is up, but keeps refusing. A seed needs no answer to start."""
        node = self._node
        if not (node.own_seed and address in node.seeds):
            return
        oldest = now - 3 * node.config.seed_interval
        if address not in self._closed or self._closed[address][1] < oldest:
            self._closed = {seed: times for seed, times in self._closed.items() if times[1] >= oldest}
        warn_at, _ = self._closed.get(address, (now + CLOSED_SECONDS, now))
        self._closed[address] = inf if now >= warn_at else warn_at, now
        if now >= warn_at:
            logger.warning(
                "the port of seed %(address)s has been closed for %(seconds)g s; if that seed runs on "
                "another port, it is in a separate cluster from coordinator %(coordinator)r, so list both "
                "ports as seeds",
                coordinator=self._name,
                address=address,
                seconds=CLOSED_SECONDS,
            )
