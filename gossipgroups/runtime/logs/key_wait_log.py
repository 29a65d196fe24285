"""Names the live nodes that a rotation waits for, and those with which a node no longer shares a key."""

from math import inf

from gossipgroups.errors import name_list
from gossipgroups.process.logs import logger
from gossipgroups.protocol.key_choice import KeyChoice

REMINDER_INTERVAL = 600.0
"""Seconds between warnings."""


class KeyWaitLog:
    """The warnings of the coordinator called `name`."""

    def __init__(self, name: str, choice: KeyChoice) -> None:
        self._name, self._choice = name, choice
        self._remind_of_wait_at = -inf
        self._remind_of_cut_off_at = -inf

    def check(self, now: float) -> None:
        """Warn if live peers lack this node's first key."""
        choice = self._choice
        if choice.waits_for:
            self._warn_of_wait(now)
        elif self._remind_of_wait_at > -inf:
            self._remind_of_wait_at = -inf
            logger.info("coordinator %(coordinator)r no longer delays its key switch", coordinator=self._name)
        if choice.cut_off:
            self._warn_of_cut_off(now)
        else:
            self._remind_of_cut_off_at = -inf

    def _warn_of_wait(self, now: float) -> None:
        if now >= self._remind_of_wait_at:
            self._remind_of_wait_at = now + REMINDER_INTERVAL
            logger.warning(
                "key %(key)s is missing on %(nodes)s, so coordinator %(coordinator)r does not use it yet for "
                "those nodes; update the key files that are behind",
                coordinator=self._name,
                key=self._choice.first,
                nodes=name_list(self._choice.waits_for),
            )

    def _warn_of_cut_off(self, now: float) -> None:
        if now >= self._remind_of_cut_off_at:
            self._remind_of_cut_off_at = now + REMINDER_INTERVAL
            logger.warning(
                "key %(key)s is missing on %(nodes)s, which cannot decrypt this node's datagrams, so "
                "coordinator %(coordinator)r cannot exchange messages with them; update the key files that "
                "are behind",
                coordinator=self._name,
                key=self._choice.first,
                nodes=name_list(self._choice.cut_off),
            )
