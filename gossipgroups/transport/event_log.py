"""Logs the life of a node: who joins, fails and leaves. Warns of what somebody should change.

Partitions and pauses are no reason for a warning: they are normal, and heal.

With the level DEBUG, the log also says why a node is held suspect or dead. The protocol finds that out, and
notes it only while somebody reads it.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import fields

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
from gossipgroups.protocol.swim.findings import Finding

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
