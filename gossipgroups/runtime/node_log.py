"""Logs the life of a node: who joins, fails and leaves. Warns of what somebody should change.

Partitions and pauses are no reason for a warning: they are normal, and heal.

With the level DEBUG, the log also says why a node is held suspect or dead. The protocol finds that out, and
notes it only while somebody reads it.

Logs when a limit of groups, members or nodes is reached, and which node has written most of them.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import fields
from math import inf

from gossipgroups.events import (
    AddressUnreachable,
    DeclaredDead,
    Event,
    Isolated,
    MemberLeftGroup,
    NodeFailed,
    NodeJoined,
    NodeLeft,
    Reconnected,
)
from gossipgroups.logs import logger
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.registers import GroupRegister, NodeRegister, Register
from gossipgroups.protocol.swim.findings import Finding
from gossipgroups.runtime.drop_log import REMINDER_INTERVAL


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


LINES: dict[type[Event], tuple[int, str]] = {
    NodeJoined: (logging.INFO, "node %(node)r has joined at %(address)s"),
    NodeFailed: (logging.INFO, "node %(node)r at %(address)s is dead or cut off"),
    NodeLeft: (logging.INFO, "node %(node)r at %(address)s has stopped"),
    DeclaredDead: (
        logging.INFO,
        "it was held dead by others, and joins them again. It or they stood still, or were cut off",
    ),
    Isolated: (logging.INFO, "it hears from no other node. Look at the network of this machine"),
    Reconnected: (logging.INFO, "it hears from another node again"),
    AddressUnreachable: (
        logging.WARNING,
        "it tells others to send to %(address)s, and they do not reach it there. Give advertise= an address "
        "and port that lead here. If this machine is a clone of one that runs, restart this process",
    ),
    MemberLeftGroup: (
        logging.WARNING,
        "it is no member of group %(group_id)r any more: another process that runs has joined under the same "
        "member id. Give each process a member id of its own",
    ),
}
"""What is logged of each event, and at which level. Other events are not logged."""


def log_events(events: Sequence[Event], coordinator: str) -> None:
    """Log the events of the coordinator with this name."""
    logged = {kind for kind in set(map(type, events)) if kind in LINES and logger.is_on(LINES[kind][0])}
    if not logged:
        return
    for event in events:
        if type(event) not in logged:
            continue
        level, text = LINES[type(event)]
        if isinstance(event, MemberLeftGroup) and event.reason != "replaced":
            continue  # only its own member is replaced
        values = {each.name: getattr(event, each.name) for each in fields(event)}
        if "name" in values:
            values["node"] = values.pop("name")  # a record has a name of its own: that of the logger
        logger.log(level, f"coordinator %(coordinator)r: {text}", coordinator=coordinator, **values)


def are_findings_wanted() -> bool:
    """Whether anybody reads why nodes are held suspect or dead."""
    return logger.is_on(logging.DEBUG)


def log_findings(findings: Sequence[Finding], coordinator: str) -> None:
    """Log why nodes have the status that they have for this coordinator."""
    for node, why, by in findings:
        logger.debug(
            "coordinator %(coordinator)r: node %(node)r is %(status)s: %(why)s" + (" (%(by)s)" if by else ""),
            coordinator=coordinator,
            node=node.name,
            node_id=node.node_id,
            address=node.address,
            status=str(node.status),
            why=why,
            by=by,
        )
