"""Warns while a node delays the switch to a new key, because removing the old one would split the cluster."""

from __future__ import annotations

from math import inf

from gossipgroups.errors import name_list
from gossipgroups.logs import logger
from gossipgroups.protocol.key_choice import KeyChoice

REMINDER_INTERVAL = 600.0
"""Seconds between warnings."""


class KeyWaitLog:
    """The warnings of the coordinator called `name`."""

    def __init__(self, name: str, choice: KeyChoice) -> None:
        self._name, self._choice = name, choice
        self._remind_at = -inf

    def check(self, now: float) -> None:
        """Warn if this node does not use its first key, because peers lack it."""
        choice = self._choice
        if not choice.waits_for:
            if self._remind_at > -inf:
                logger.info(
                    "coordinator %(coordinator)r no longer delays its key switch", coordinator=self._name
                )
            self._remind_at = -inf
        elif now >= self._remind_at and choice.preferred is not None:
            self._remind_at = now + REMINDER_INTERVAL
            logger.warning(
                "key %(key)s is missing on %(nodes)s, so coordinator %(coordinator)r does not use it yet; "
                "update the key files that are behind",
                coordinator=self._name,
                key=choice.preferred.ids[0],
                nodes=name_list(choice.waits_for),
            )
