"""Diagnoses problems from the local node's status report. Performs no I/O.

The report shows what external probes cannot: which datagrams the node dropped, who sent them, and whether
peers can reach it. Its newer fields are optional, because `check` must be able to name an outdated node.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any

from gossipgroups.cli.check.contacts import Contact, DeliveryError
from gossipgroups.cli.check.findings import Cause, Finding, error, good, note
from gossipgroups.cli.check.questions import ProbeKind
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.keys import PLAIN
from gossipgroups.protocol.registers import has_forwarded_flag, listener_port_of
from gossipgroups.runtime.logs.flapping import ADVICE as FLAPPING_ADVICE

MAX_DROP_AGE = 600.0
"""Dropped datagrams older than this many seconds are ignored."""
MIN_DROPS = {"elsewhere": 30, "replayed": 30}
"""Reporting thresholds for drop reasons that are harmless in small numbers."""
_DROP_CAUSES = {
    "not sealed": Cause.KEYS,
    "sealed": Cause.KEYS,
    "unknown key": Cause.KEYS,
    "forged": Cause.CLUSTER,  # the key id is known, so the key itself is rarely the problem
    "cluster or checksum": Cause.CLUSTER,
    "elsewhere": Cause.ADVERTISE,
    "replayed": Cause.ADVERTISE,
    "version": Cause.VERSION,
}
MAX_DEAD_PROBED, MAX_DEAD_AGE = 8, 3600.0
"""Maximum number of dead nodes to probe, and maximum seconds since their death."""
STALL_ALLOWANCE, STALL_INTERVAL = 10, 60.0
"""Stalls are reported if there are more than `STALL_ALLOWANCE` and more than one per `STALL_INTERVAL` s."""
FIRST_ACK_TIMEOUT = 15.0
"""Seconds within which a reachable node should receive an ack: three `wan` probe periods."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeReport:
    """A local node's status report, read from its admin socket."""

    name: str
    node_id: str
    address: str
    state: Mapping[str, Any]
    """The node's own status."""
    nodes: Sequence[Mapping[str, Any]] = ()
    seconds: float = math.inf
    """The node's uptime in seconds."""

    @property
    def port(self) -> int:
        """The configured UDP port; 0 means ephemeral."""
        return read_address(self.state["bind"]).port

    @property
    def key_ids(self) -> tuple[str, ...]:
        """The node's key ids."""
        return next((tuple(row["key_ids"]) for row in self.nodes if row["node_id"] == self.node_id), ())

    def knows(self, address: Address, key_ids: Collection[str] = (), *, any_port: bool = False) -> bool:
        """Return whether a live or failed node at this address is known to have one of these keys."""
        keys = set(key_ids or [PLAIN.id])
        return any(
            row["status"] != "left" and not keys.isdisjoint(row["key_ids"] or [PLAIN.id])
            for row in self.nodes
            if row["address"] == str(address)
            or (any_port and read_address(row["address"]).host == address.host)
        )

    def knows_listener(self, address: Address) -> bool:
        """Return whether a TCP connection to this address would reach the listener of the nodes there."""
        node_ids = [
            NodeId(bytes.fromhex(row["node_id"])) for row in self.nodes if row["address"] == str(address)
        ]
        if any(map(has_forwarded_flag, node_ids)):  # the NAT may forward only UDP, and refuse TCP itself
            return False
        return set(map(listener_port_of, node_ids)) == {address.port}

    def seen_within(self, address: str, seconds: float) -> bool:
        """Return whether a live node at this address was seen within the last `seconds`."""
        ages = [row.get("heard_seconds") for row in self.nodes if row["address"] == address and row["live"]]
        return any(age is not None and age < seconds for age in ages)

    def statuses_on_other_hosts(self) -> list[str]:
        """Return the status of each known node whose host is not this node's."""
        own_host = read_address(self.address).host
        return [row["status"] for row in self.nodes if read_address(row["address"]).host != own_host]

    def lost(self) -> dict[Address, str]:
        """Return labels for recently failed and busy nodes, keyed by address."""
        live = {row["address"] for row in self.nodes if row["live"]}
        dead = [
            row
            for row in self.nodes
            if row["status"] == "dead" and row["address"] not in live and row["status_seconds"] is not None
            if row["name"] not in self.state.get("flapping", ())  # a probe would only blame a firewall
        ]
        dead.sort(key=lambda row: row["status_seconds"])
        busy = [row for row in self.nodes if row.get("busy")]
        labels = {}
        for row in busy[:MAX_DEAD_PROBED]:
            labels[read_address(row["address"])] = _label(row, "busy")
        for row in dead[:MAX_DEAD_PROBED]:
            if (seconds := row["status_seconds"]) < MAX_DEAD_AGE:
                labels[read_address(row["address"])] = _label(row, f"dead for {seconds:.0f} s")
        return labels

    @property
    def is_unanswered(self) -> bool:
        """Whether some peers have had time to send an ack, but none of them has."""
        peers = [row for row in self.nodes if row["live"] and row["node_id"] != self.node_id]
        established = [row for row in peers if (row.get("status_seconds") or 0.0) > FIRST_ACK_TIMEOUT]
        return bool(established) and all(row.get("round_trip_seconds") is None for row in established)


def _label(row: Mapping[str, Any], status: str) -> str:
    return f"node {row['name']!r} ({row['address']}, {status})"


def read_address(text: str) -> Address:
    """Parse a `host:port` address from a status report."""
    host, _, port = text.rpartition(":")
    return Address(host.strip("[]"), int(port))


def diagnose_silent(processes: Iterable[int], seconds: float) -> Iterator[Finding]:
    """Yield a finding for each local process that did not respond within `seconds`."""
    for process in processes:
        yield error(
            Cause.HANGS,
            f"process {process} did not respond within {seconds:g} s: it is stopped, overloaded or holding "
            "the GIL. Peers declare its nodes dead after busy_timeout. If it is stopped, resume it with "
            f"'kill -CONT {process}'; if it hangs, restart it",
        )


def diagnose_running(node: NodeReport) -> Iterator[Finding]:
    """Yield findings from a running node's status report."""
    state = node.state
    if state.get("phase") == "starting":
        yield error(Cause.NOBODY, f"{node.name} is still starting: no seed has replied yet")
    yield good(Cause.NODE, f"{node.name} is running locally and responding")
    if not state.get("reachable", True) or node.is_unanswered:
        yield unreachable(node)
    yield from _diagnose_dropped(node)
    for limit, count in state.get("over_limit", {}).items():
        yield error(
            Cause.LIMIT,
            f"{node.name} reached the limit on {limit} and rejected {count} of them: find the application "
            "that keeps creating them",
        )
    if state.get("unsent"):
        yield note(
            Cause.FIREWALL,
            f"{node.name} failed to send {state['unsent']} datagrams since startup: the send buffer "
            "was full, there was no route, or the local firewall blocked them",
        )
    yield from _diagnose_delays(node)


def _diagnose_delays(node: NodeReport) -> Iterator[Finding]:
    state = node.state
    if state.get("stalls", 0) > max(STALL_ALLOWANCE, node.seconds / STALL_INTERVAL):
        yield note(
            Cause.SLOW,
            f"{node.name} stalled {state['stalls']} times since startup: the process or machine "
            "was overloaded or paused",
        )
    for name in state.get("flapping", ()):
        yield error(Cause.SLOW, f"node {name!r} keeps being declared dead while it runs. {FLAPPING_ADVICE}")
    if state.get("late"):
        names = ", ".join(map(repr, state.get("delayed_by", ())))
        culprits = f", above all {names}, for which it last waited" if names else ""
        yield note(
            Cause.SLOW,
            f"{node.name} emitted events for {state['late']} changes before they had converged. Check for "
            f"packet loss and slow nodes{culprits}",
        )


def diagnose_application(name: object, state: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield the signs that a local node's application hangs, or did."""
    if seconds := state.get("blocked_seconds"):
        yield error(
            Cause.HANGS,
            f"the event loop of {name} has been blocked for {seconds:.0f} s, and its log shows where. "
            "Without a lease, it keeps its members and jobs: restart it, and set lease=",
        )
    if state.get("lease_expired"):
        yield error(
            Cause.HANGS,
            f"{name} has left all groups, because its lease expired: the application hangs, or does not call "
            "renew_lease() often enough. Restart it, or raise lease=",
        )


def _diagnose_dropped(node: NodeReport) -> Iterator[Finding]:
    for dropped in node.state.get("dropped", ()):
        reason, count, seconds = dropped["reason"], dropped["count"], dropped["seconds"]
        if node.seen_within(dropped["source"], seconds):
            continue  # the problem has since been fixed
        if (
            reason in _DROP_CAUSES
            and dropped["meaning"]
            and seconds <= MAX_DROP_AGE
            and count >= MIN_DROPS.get(reason, 1)
        ):
            cause = _DROP_CAUSES[reason]
            # Often harmless: another cluster may still be probing a dead node that used this port.
            make_finding = note if cause is Cause.CLUSTER else error
            yield make_finding(
                cause,
                f"{node.name} dropped {count} datagram(s), most recently {seconds:.0f} s ago from "
                f"{dropped['source']}: {dropped['meaning']}",
            )


def unreachable(node: NodeReport) -> Finding:
    """Return the finding that peers cannot reach the node."""
    return error(
        Cause.ADVERTISE,
        f"peers cannot reach {node.name} at its advertised address {node.address}. Advertise an address "
        "and port that route to this node, or allow inbound UDP on that port",
        Cause.FIREWALL,
    )


def diagnose_advertised(contact: Contact, node_id: str | None, *, is_local: bool) -> Finding:
    """Check whether the advertised address reaches the node.

    `node_id` identifies the local node; if it is `None`, the check itself has bound the port. `is_local` is
    true if the address belongs to this machine, so that no router is involved.
    """
    address = contact.address
    reply = contact.replies.get(ProbeKind.OURS)
    advice = "Advertise an address and port that route to this node"
    if reply is not None and reply.node_id is not None:
        if reply.is_own or reply.node_id.hex() == node_id:
            only = " only" if ip_address(address.host).is_loopback else ""
            return good(Cause.ADVERTISE, f"advertised address {address} is reachable from this machine{only}")
        return error(Cause.ADVERTISE, f"advertised address {address} belongs to another node. {advice}")
    # Without hairpin NAT, a forwarded port may appear closed from inside.
    problem = contact.problem
    is_unclear = problem is DeliveryError.CLOSED and not is_local
    if problem not in (None, DeliveryError.FORBIDDEN_HERE) and not is_unclear:
        return error(
            Cause.ADVERTISE,
            f"advertised address {address} does not reach this node: {problem.value}. {advice}",
        )
    if is_local:
        return error(
            Cause.FIREWALL,
            f"the local firewall drops datagrams to the advertised address {address}: allow inbound UDP "
            "on that port",
        )
    return note(
        Cause.ADVERTISE,
        f"cannot verify advertised address {address} from this machine, because the router may not support "
        "hairpin NAT. To verify it, run the check with seeds while the node is running",
    )
