"""Logs membership events, stalls, late changes, exceeded limits and, at DEBUG level, why nodes are suspect.

Warnings are reserved for problems that need an operator. Most partitions and pauses heal by themselves;
`isolation_log.py` has the exception. The protocol records the reasons for status changes only while DEBUG
logging is enabled.
"""

import logging
from collections.abc import Iterable, Sequence
from dataclasses import fields
from math import inf

from gossipgroups.errors import describe_outdated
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
from gossipgroups.process.logs import logger
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.registers import GroupRegister, NodeRegister, Register
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.stats import ConvergenceTimes, Stats
from gossipgroups.protocol.swim.findings import StatusFinding
from gossipgroups.protocol.versions import OLDEST_RELEASE
from gossipgroups.runtime.logs.drop_log import REMINDER_INTERVAL

MIN_LOGGED_STALL = 1.0
"""Seconds from which a stall is logged. Shorter ones are only counted."""


class StallLog:
    """Logs the long stalls of the coordinator called `name`."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._total = 0.0

    def report(self, stats: Stats) -> None:
        """Log a stall since the last call. It is measured from the missed wake-up, not from its start."""
        seconds, self._total = stats.stalled_seconds - self._total, stats.stalled_seconds
        if seconds >= MIN_LOGGED_STALL:
            logger.info(
                "coordinator %(coordinator)r stalled for at least %(seconds).1f s: a call held the GIL, or "
                "the process was stopped or starved of CPU",
                coordinator=self._name,
                seconds=seconds,
            )


def is_reminder_due(count: int, logged: int, seconds: float) -> bool:
    """Return whether a count has reached a power of ten since it was logged, or has grown after a day."""
    return count > logged and (count >= 10 ** len(str(logged)) or seconds >= REMINDER_INTERVAL)


class LateLog:
    """Logs the changes that the coordinator called `name` reported before they had converged."""

    __slots__ = ("_logged", "_logged_at", "_name")

    def __init__(self, name: str) -> None:
        self._name = name
        self._logged, self._logged_at = 0, -inf

    def report(self, times: ConvergenceTimes, now: float) -> None:
        """Log the number of late changes if a reminder is due."""
        if is_reminder_due(times.late, self._logged, now - self._logged_at):
            self._logged, self._logged_at = times.late, now
            logger.warning(
                "coordinator %(coordinator)r has reported %(count)d change(s) before they converged, "
                + (
                    "most recently while waiting for %(nodes)s. Check the load and network of those nodes"
                    if times.delayed_by
                    else "with no single node to blame. Check for packet loss, and groups that keep changing"
                ),
                coordinator=self._name,
                count=times.late,
                nodes=", ".join(map(repr, times.delayed_by)),
            )


class LimitLog:
    """Logs the limits reached by the coordinator called `name`."""

    __slots__ = ("_logged", "_name")

    def __init__(self, name: str) -> None:
        self._name = name
        self._logged: dict[str, tuple[int, float]] = {}
        """For each limit, the count and the time of its last log line."""

    def report(self, replica: Replica, now: float) -> None:
        """Log each limit for which a reminder is due."""
        for limit, count in replica.over_limit.items():
            logged, logged_at = self._logged.get(limit, (0, -inf))
            if is_reminder_due(count, logged, now - logged_at):
                self._logged[limit] = count, now
                logger.warning(
                    "coordinator %(coordinator)r reached the limit on %(limit)s: %(count)d record(s) "
                    "dropped, most recently %(last)s%(more)s",
                    coordinator=self._name,
                    limit="members of a group" if limit == "members" else limit,
                    count=count,
                    last=_describe(replica.last_over_limit[limit]),
                    more=_details(limit, replica),
                )


def _describe(register: Register) -> str:
    if isinstance(register, NodeRegister):
        return f"node {register.name!r} at {register.address}"
    if isinstance(register, GroupRegister):
        return f"group {register.group!r}"
    return f"member {register.member!r} of group {register.group!r}"


def _details(limit: str, replica: Replica) -> str:
    """Return a suffix for the log line, such as the node that wrote the most records."""
    if limit == "nodes" and replica.aside:
        return "; this node is itself over the limit, so its peers do not store it"
    if limit not in ("members", "presences"):
        return ""
    counts = {node_id: len(records) for node_id, records in replica.members_by_node.items()}
    if not counts:
        return ""  # the members have since left
    node_id = max(counts, key=counts.__getitem__)
    node = replica.nodes.get(node_id)
    writer = f"node {node_id.hex()}" if node is None else f"node {node.name!r} at {node.address}"
    return f"; the most records ({counts[node_id]}) were written by {writer}"


LINES: dict[type[Event], tuple[int, str]] = {
    NodeJoined: (logging.INFO, "node %(node)r joined at %(address)s"),
    NodeFailed: (logging.INFO, "node %(node)r at %(address)s is dead or unreachable"),
    NodeLeft: (logging.INFO, "node %(node)r at %(address)s has stopped"),
    DeclaredDead: (
        logging.INFO,
        "declared dead by peers after a pause or partition; rejoining",
    ),
    Isolated: (logging.INFO, "isolated from all other nodes; check this machine's network"),
    Reconnected: (logging.INFO, "reconnected to the cluster"),
    AddressUnreachable: (
        logging.WARNING,
        "peers cannot reach the advertised address %(address)s. Check the firewall and the link, or set "
        "advertise= to a reachable address and port. If this machine was cloned while running, restart this "
        "process",
    ),
}
"""The level and message for each logged event type."""


def log_events(events: Sequence[Event], coordinator: str) -> None:
    """Log a coordinator's events."""
    # Only local members are reported as replaced. A partition may cost a node thousands at once.
    replaced: dict[str, list[MemberLeftGroup]] = {}
    for event in events:
        if isinstance(event, MemberLeftGroup) and event.reason == "replaced":
            replaced.setdefault(event.group_id, []).append(event)
    for first, *others in replaced.values():
        logger.warning(
            "coordinator %(coordinator)r: %(member_id)r is no longer a member of group %(group_id)r: another "
            "coordinator joined under the same member id"
            + (", as for %(count)d more of its members" if others else "")
            + ". Give each member a unique member id",
            coordinator=coordinator,
            count=len(others),
            group_id=first.group_id,
            member_id=first.member_id,
            converged=first.converged,
            reason=first.reason,
        )
    kinds = set(map(type, events))
    logged = {kind for kind, (level, _) in LINES.items() if kind in kinds and logger.is_enabled(level)}
    if not logged:
        return
    for event in events:
        if type(event) not in logged:
            continue
        level, text = LINES[type(event)]
        values = {field.name: getattr(event, field.name) for field in fields(event)}
        if "name" in values:
            values["node"] = values.pop("name")  # `LogRecord.name` is reserved for the logger
        logger.log(level, f"coordinator %(coordinator)r: {text}", coordinator=coordinator, **values)


def log_outdated(events: Iterable[Event], snapshot: Snapshot, name: str) -> None:
    """Log an error if these events bring outdated nodes. `snapshot` already reflects them."""
    joined = (snapshot.registers.get(event.node_id) for event in events if isinstance(event, NodeJoined))
    if outdated := tuple(sorted(node.name for node in joined if node is not None and node.is_outdated)):
        logger.error(
            "coordinator %(coordinator)r has paused its jobs, and resumes them once this is fixed: %(why)s",
            coordinator=name,
            why=describe_outdated(outdated, OLDEST_RELEASE),
        )


def log_busy(nodes: Iterable[NodeRegister], coordinator: str) -> None:
    """Log the peers that have become busy."""
    for node in nodes:
        logger.info(
            "coordinator %(coordinator)r: node %(node)r at %(address)s is busy or stopped, and is kept for "
            "up to %(seconds)g s",
            coordinator=coordinator,
            node=node.name,
            node_id=node.node_id,
            address=node.address,
            seconds=node.grace,
        )


def are_findings_wanted() -> bool:
    """Return whether the reasons for status changes would be logged."""
    return logger.is_enabled(logging.DEBUG)


def log_findings(findings: Sequence[StatusFinding], coordinator: str) -> None:
    """Log the reason for each node status change."""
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
