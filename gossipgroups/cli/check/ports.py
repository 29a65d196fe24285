"""Diagnoses the ports that members publish for calls. Performs no I/O.

The capability "port" can also be a UDP port, or belong to another host, and this machine may have no reason
to reach it. So a port that cannot be reached is an error only if a local process fails to call its member.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from gossipgroups.calling.rules.choice import OPEN, is_open_on_purpose, is_sealed, port_of
from gossipgroups.cli.check.contacts import Tcp
from gossipgroups.cli.check.findings import Cause, Finding, error, good, note
from gossipgroups.errors import name_list
from gossipgroups.protocol.groups.view import capabilities_of
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import PLAIN, unpack_key_ids
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.status import Status

_FAULTS = {
    Tcp.SILENT: ("times out", "A firewall probably drops it: allow TCP to that port"),
    Tcp.UNREACHABLE: ("is rejected", "A firewall or a route is in the way: allow TCP to that port"),
    Tcp.REFUSED: (
        "is refused",
        "Nothing listens there, or a firewall rejects it: listen on 0.0.0.0 or ::, and publish the port "
        "at which other hosts reach the server",
    ),
}


class PublishedPort(NamedTuple):
    """A member that has a port, and the address at which it would be called."""

    group: str
    member: str
    node: NodeRegister
    address: Address
    is_failing: bool
    """Whether a local process's latest call to it has failed."""
    is_sealed: bool = False
    is_open_on_purpose: bool = False

    @property
    def is_open_despite_key(self) -> bool:
        """Whether its node requires a key, but its server does not."""
        key_ids = unpack_key_ids(self.node.key_ids)
        return bool(key_ids) and PLAIN.id not in key_ids and not self.is_sealed

    @property
    def is_open_by_accident(self) -> bool:
        """Whether it is open despite a key, although its program has not asked for that."""
        return self.is_open_despite_key and not self.is_open_on_purpose


def find_published_ports(snapshot: Snapshot, states: Iterable[Mapping[str, Any]]) -> list[PublishedPort]:
    """Return the ports of the members on alive nodes, failing ones first. `states` are the local nodes'."""
    failing = {
        (group, member)
        for state in states
        for group, members in state.get("failing_calls", {}).items()
        for member in members
    }
    ports = []
    for group, view in snapshot.views.items():
        for member, record in view.items():
            node, capabilities = snapshot.registers[record.node_id], capabilities_of(record)
            if (port := port_of(capabilities)) is not None and node.status is Status.ALIVE:
                address, is_failing = Address(node.address.host, port), (group, member) in failing
                access = is_sealed(capabilities), is_open_on_purpose(capabilities)
                ports.append(PublishedPort(group, member, node, address, is_failing, *access))
    return sorted(ports, key=lambda port: (not port.is_failing, port.group, port.member))


def diagnose_ports(ports: Sequence[PublishedPort], outcomes: Mapping[Address, Tcp]) -> Iterator[Finding]:
    """Yield findings from the connections to published ports. Those without an outcome were not tested."""
    faulty: dict[tuple[str, Tcp, bool], list[PublishedPort]] = defaultdict(list)
    for port in ports:
        if (outcome := outcomes.get(port.address)) in _FAULTS:
            faulty[port.group, outcome, port.is_failing].append(port)
    for (group, outcome, is_failing), members in faulty.items():
        problem, advice = _FAULTS[outcome]
        text = f"in group {group!r}, a connection to the published port {problem} for {_listed(members)}"
        if is_failing:
            yield error(Cause.PORT, f"{text}, and calls from this machine fail. {advice}")
        else:
            yield note(Cause.PORT, f"{text}. {advice}. Ignore this if this machine need not call that port")
    if failing := [port for port in ports if port.is_failing and outcomes.get(port.address) is Tcp.ACCEPTED]:
        yield note(
            Cause.PORT,
            f"the latest call from this machine failed or was cancelled for {_listed(failing)}, although the "
            "port accepts connections. The server may hang or answer 503: see the caller's log and live page",
        )
    if untested := tuple(port.member for port in ports if port.address not in outcomes):
        yield note(
            Cause.PORT,
            f"the published ports of {name_list(untested)} were not tested, because their nodes did not "
            "answer this machine over UDP, or the time ran out: correct the other findings, and check again",
        )
    yield from _diagnose_open_ports(ports, outcomes)
    if reached := sum(outcomes.get(port.address) is Tcp.ACCEPTED for port in ports):
        yield good(
            Cause.PORT, f"the published ports of {reached} of {len(ports)} member(s) accept connections"
        )


def _diagnose_open_ports(
    ports: Sequence[PublishedPort], outcomes: Mapping[Address, Tcp]
) -> Iterator[Finding]:
    """A port that accepts no connection is no error, because the capability may mean something else."""
    by_group: dict[tuple[str, bool], list[PublishedPort]] = defaultdict(list)
    for port in ports:
        if port.is_open_despite_key:
            is_wrong = port.is_open_by_accident and outcomes.get(port.address) is Tcp.ACCEPTED
            by_group[port.group, is_wrong].append(port)
    for (group, is_wrong), members in by_group.items():
        text = f"in group {group!r}, the cluster's key does not protect the port of {_listed(members)}"
        if is_wrong:
            yield error(
                Cause.KEYS,
                f"{text}, so anyone who reaches it can call it. Seal the server with Server or ServerTLS, or "
                f"add the capability {OPEN!r}: True if it is meant to be open",
            )
        else:
            yield note(Cause.KEYS, f"{text}. Unless it is meant to be open, seal it with Server or ServerTLS")


def _listed(ports: Iterable[PublishedPort]) -> str:
    """Name every address with its members, of which hosted ones can be thousands."""
    members: dict[Address, list[str]] = defaultdict(list)
    for port in ports:
        members[port.address].append(port.member)
    return "; ".join(f"{name_list(tuple(names))} at {address}" for address, names in members.items())
