"""What follows from what the node says that runs here. Has no I/O of its own.

A node that runs knows more than any question from outside can find out: what it has dropped and of whom, and
whether others reach it.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any

from gossipgroups.diagnostics.contacts import Contact, Trouble
from gossipgroups.diagnostics.findings import Cause, Finding, good, note, wrong
from gossipgroups.diagnostics.questions import Ask
from gossipgroups.protocol.ids import Address

RECENT = 600.0
"""Seconds for which a dropped datagram counts."""
MANY = {"elsewhere": 30, "replayed": 30}
"""How many datagrams must be dropped for these reasons. A few are harmless."""
_DROPPED = {
    "not sealed": Cause.KEYS,
    "sealed": Cause.KEYS,
    "unknown key": Cause.KEYS,
    "forged": Cause.CLUSTER,  # it names a key that is held here, so that is rarely another one
    "cluster or checksum": Cause.CLUSTER,
    "elsewhere": Cause.ADVERTISE,
    "replayed": Cause.ADVERTISE,
    "version": Cause.VERSION,
}
MOST_LOST, LOST_SECONDS = 8, 3600.0
"""How many dead nodes are looked for, and how long ago they may have died."""
FEW_STALLS, STALL_SECONDS = 10, 60.0
"""A node may wake up too late so many times, and then once in so many seconds."""
ANSWERS_BY = 15.0
"""Seconds after which a node has had the answer of another, if that reaches it: three periods of the preset
`wan`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Running:
    """A node of this machine. The rows are those of the local socket."""

    name: str
    node_id: str
    address: str
    state: Mapping[str, Any]
    """What it says of itself. Empty if it is of a release that does not."""
    nodes: Sequence[Mapping[str, Any]] = ()
    seconds: float = math.inf
    """How long it has been running."""

    @property
    def port(self) -> int:
        """The UDP port that it was told to bind; 0 for any free one."""
        return read_address(self.state["bind"]).port

    @property
    def key_ids(self) -> tuple[str, ...]:
        """The ids of its keys."""
        return next((tuple(row["key_ids"]) for row in self.nodes if row["node_id"] == self.node_id), ())

    def knows(self, address: Address) -> bool:
        """Return whether a node at this address is in the cluster, or was and has not left it."""
        return any(row["address"] == str(address) and row["status"] != "left" for row in self.nodes)

    def has_heard(self, address: str, seconds: float) -> bool:
        """Return whether a live node at this address was heard in the last so many seconds."""
        heard = [row.get("heard_seconds") for row in self.nodes if row["address"] == address and row["live"]]
        return any(each is not None and each < seconds for each in heard)

    def lost(self) -> dict[Address, str]:
        """Return the addresses of nodes that have died lately, and what to call them."""
        live = {row["address"] for row in self.nodes if row["live"]}
        lost = [
            (row["status_seconds"], row)
            for row in self.nodes
            if row["status"] == "dead" and row["address"] not in live and row["status_seconds"] is not None
        ]
        return {
            read_address(row["address"]): f"node {row['name']!r} ({row['address']}, dead for {seconds:.0f} s)"
            for seconds, row in sorted(lost, key=lambda each: each[0])[:MOST_LOST]
            if seconds < LOST_SECONDS
        }


def read_address(text: str) -> Address:
    """Return the address in a row."""
    host, _, port = text.rpartition(":")
    return Address(host.strip("[]"), int(port))


def judge_silent(processes: Iterable[int], seconds: float) -> Iterator[Finding]:
    """Yield the processes of this user that have coordinators, and do not answer for so long."""
    for process in processes:
        yield wrong(
            Cause.HANGS,
            f"process {process} has not answered for {seconds:g} s: it is stopped, or too busy. Others hold "
            f"its nodes dead. 'kill -CONT {process}' continues a stopped one. Otherwise restart it",
        )


def judge_running(node: Running) -> Iterator[Finding]:
    """Yield what a running node says of itself."""
    state = node.state
    if state.get("phase") == "starting":
        yield wrong(Cause.NOBODY, f"{node.name} is still starting: no seed has answered it yet")
    others = [row for row in node.nodes if row["live"] and row["node_id"] != node.node_id]
    waited = [row for row in others if (row.get("status_seconds") or 0.0) > ANSWERS_BY]
    is_unanswered = bool(waited) and all(row.get("round_trip_seconds") is None for row in waited)
    yield good(Cause.NODE, f"{node.name} runs here, and answers")
    if not state.get("reachable", True) or is_unanswered:
        yield unreached(node)
    yield from _judge_dropped(node)
    for limit, count in state.get("over_limit", {}).items():
        yield wrong(
            Cause.LIMIT,
            f"{node.name} holds as many {limit} as the limit allows, and has refused {count}: find the "
            "program that creates without end",
        )
    if state.get("unsent"):
        yield note(
            Cause.FIREWALL,
            f"{node.name}: the system did not send {state['unsent']} datagrams since its start. Its buffer "
            "was full, there was no route, or a firewall of this machine forbids it",
        )
    if state.get("stalls", 0) > max(FEW_STALLS, node.seconds / STALL_SECONDS):
        yield note(
            Cause.SLOW,
            f"{node.name} woke up too late {state['stalls']} times since its start: the process or machine "
            "was busy, or was stopped",
        )
    if state.get("late"):
        yield note(
            Cause.SLOW,
            f"{node.name}: {state['late']} changes were reported before all nodes were known to have them. "
            "Look for lost datagrams and slow nodes",
        )


def _judge_dropped(node: Running) -> Iterator[Finding]:
    for dropped in node.state.get("dropped", ()):
        reason, count, seconds = dropped["reason"], dropped["count"], dropped["seconds"]
        if node.has_heard(dropped["source"], seconds):
            continue  # that was put right
        if reason in _DROPPED and dropped["meaning"] and seconds <= RECENT and count >= MANY.get(reason, 1):
            cause = _DROPPED[reason]
            # Another cluster may well have the port of a node that has died, for which its own cluster looks.
            say = note if cause is Cause.CLUSTER else wrong
            yield say(
                cause,
                f"{node.name} has dropped {count} datagram(s), the last {seconds:.0f} s ago from "
                f"{dropped['source']}: {dropped['meaning']}",
            )


def unreached(node: Running) -> Finding:
    """Return that others do not reach the node."""
    return wrong(
        Cause.ADVERTISE,
        f"others do not reach {node.name} at {node.address}, which it tells them. Give advertise an address "
        "and port that lead here, or let UDP in at that port",
        Cause.FIREWALL,
    )


def judge_told(contact: Contact, node_id: str | None, *, is_here: bool) -> Finding:
    """Return whether the address that others are told leads to the node.

    - `node_id`: that of the node which runs here. Without one, the check itself has its port.
    - `is_here`: whether this machine has the address. Then no router is between.
    """
    address = contact.address
    answer = contact.answers.get(Ask.OURS)
    advice = "Give advertise an address and port that lead here"
    if answer is not None and answer.node_id is not None:
        if answer.is_own or answer.node_id.hex() == node_id:
            only = ", and from no other" if ip_address(address.host).is_loopback else ""
            return good(
                Cause.ADVERTISE, f"others are told {address}. From this machine, that leads here{only}"
            )
        return wrong(Cause.ADVERTISE, f"others are told {address}, which leads to another node. {advice}")
    # A router that publishes a port to others only may say to those behind it that the port is closed.
    problem = contact.problem
    is_unclear = problem is Trouble.CLOSED and not is_here
    if problem not in (None, Trouble.FORBIDDEN_HERE) and not is_unclear:
        return wrong(
            Cause.ADVERTISE,
            f"others are told {address}, which does not lead here: {problem.value}. {advice}",
        )
    if is_here:
        return wrong(
            Cause.FIREWALL,
            f"this machine's own firewall drops what is sent to {address}, which others are told: let UDP in "
            "at that port",
        )
    return note(
        Cause.ADVERTISE,
        f"others are told {address}. Whether that leads here cannot be seen from here, as not every router "
        "sends back what comes from behind it. What a running node and its seeds say does show it",
    )
