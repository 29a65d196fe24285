"""Logs when a limit of groups, members or nodes is reached, and which node has written most of them."""

from __future__ import annotations

from math import inf

from gossipgroups.logs import logger
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.registers import GroupRegister, NodeRegister, Register
from gossipgroups.transport.drop_log import REMINDER_INTERVAL


class LimitLog:
    """Logs limits that were reached. `name` is that of the coordinator."""

    __slots__ = ("_logged", "_name")

    def __init__(self, name: str) -> None:
        self._name = name
        self._logged: dict[str, tuple[int, float]] = {}
        """For each limit, the count and the time of its last log line."""

    def say(self, replica: Replica, now: float) -> None:
        """Log a limit whose count has reached a power of ten, or has grown at all after a day."""
        for limit, count in replica.over_limit.items():
            logged, logged_at = self._logged.get(limit, (0, -inf))
            if count > logged and (count >= 10 ** len(str(logged)) or now - logged_at >= REMINDER_INTERVAL):
                self._logged[limit] = count, now
                logger.warning(
                    "coordinator %(coordinator)r holds as many %(limit)s as the limit allows: %(count)d "
                    "time(s) one was not kept, last %(last)s%(more)s",
                    coordinator=self._name,
                    limit="members of a group" if limit == "members" else limit,
                    count=count,
                    last=_named(replica.last_over_limit[limit]),
                    more=_more(limit, replica),
                )


def _named(register: Register) -> str:
    if isinstance(register, NodeRegister):
        return f"node {register.name!r} at {register.address}"
    if isinstance(register, GroupRegister):
        return f"group {register.group!r}"
    return f"member {register.member!r} of group {register.group!r}"


def _more(limit: str, replica: Replica) -> str:
    """Returns further facts for the line, as text."""
    if limit == "nodes" and replica.aside:
        return "; it is itself beyond it, so no other node holds it"
    if limit not in ("members", "presences"):
        return ""
    node_id, held = max(replica.held_by.items(), key=lambda item: len(item[1]), default=(None, ()))
    if node_id is None:
        return ""  # the members have left meanwhile
    node = replica.nodes.get(node_id)
    who = f"node {node_id.hex()}" if node is None else f"node {node.name!r} at {node.address}"
    return f"; most, {len(held)}, were written by {who}"
