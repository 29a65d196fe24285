"""Diagnoses problems from the cluster state that seeds report. Performs no I/O."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from gossipgroups.cli.check.contacts import (
    KEY_ADVICE,
    Contact,
    DeliveryError,
    ProbeSettings,
    Tcp,
    diagnose_contact,
)
from gossipgroups.cli.check.findings import Cause, Finding, Level, error, good, note
from gossipgroups.cli.check.questions import ProbeKind
from gossipgroups.cli.check.running import NodeReport, unreachable
from gossipgroups.errors import describe_outdated, name_list
from gossipgroups.protocol.ids import WILDCARD_ID, Address, NodeId
from gossipgroups.protocol.keys import PLAIN
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.versions import OLDEST_PROTOCOL, OLDEST_RELEASE, PROTOCOL
from gossipgroups.protocol.wire.messages import MAX_LIVE

MAX_LISTENERS = 128
"""Maximum number of processes whose TCP listeners are tested. Each takes a file descriptor."""
_TCP_FAULTS = {
    Tcp.SILENT: ("times out", "allow TCP between the hosts, with a fixed listener_port if necessary"),
    Tcp.UNREACHABLE: ("is rejected", "allow TCP between the hosts, with a fixed listener_port if necessary"),
    Tcp.REFUSED: (
        "is refused",
        "allow or publish that port for TCP, after giving the node a fixed one if necessary",
    ),
    Tcp.PROXIED: ("ends at a proxy", "set listener_port, and exclude it from the proxy"),
}


@dataclass(frozen=True, slots=True)
class View:
    """A seed's view of the cluster. `snapshot` is `None` if the transfer failed."""

    node_id: NodeId = WILDCARD_ID
    snapshot: Snapshot | None = None
    nat_address: Address | None = None
    """This machine's address as seen by the seed, if NAT changed it."""


def diagnose_lost(
    name: str, contact: Contact, settings: ProbeSettings, *, is_known: bool = True, had_listener: bool = False
) -> Iterator[Finding]:
    """Yield findings that explain why a member is dead or busy. See `diagnose_contact` for `is_known`.

    `had_listener` is true if the member listened for TCP at the probed address.
    """
    # Linux reports only about one closed UDP port a second, but refuses every connection. For a process that
    # hangs, it would accept them.
    is_listener_closed = had_listener and contact.tcp is Tcp.REFUSED
    is_silent = not (contact.replies or contact.unknown_key)
    if contact.error is DeliveryError.CLOSED or (is_listener_closed and is_silent):
        yield note(Cause.CLOSED, f"{name} exited: its port is closed")
    elif ProbeKind.ANY_CLUSTER in contact.replies and ProbeKind.OURS not in contact.replies:
        yield note(Cause.CLUSTER, f"{name} exited: a node of another cluster now uses its port")
    else:
        findings = diagnose_contact(name, contact, settings, is_known=is_known)
        yield from (finding for finding in findings if finding.level is not Level.GOOD)


def diagnose_views(
    views: Mapping[str, View],
    node: NodeReport | None,
    settings: ProbeSettings,
    advertised: Address | None = None,
) -> Iterator[Finding]:
    """Yield findings from the seeds' views, which are keyed by seed name.

    `advertised` is the advertised address, if it was detected automatically.
    """
    snapshots = {name: view.snapshot for name, view in views.items() if view.snapshot is not None}
    for name, view in views.items():
        if view.snapshot is None:
            yield error(
                Cause.MTU,
                f"{name} replies to probes, but fetching its state failed because large datagrams are lost. "
                "Allow IP fragments, or raise the path MTU",
                Cause.LOSS,
            )
    if snapshots:
        first, snapshot = next(iter(snapshots.items()))
        for name in snapshots:
            if not _is_live(snapshot, views[name].node_id):
                yield error(
                    Cause.SPLIT,
                    f"{first} cannot reach {name}, although both are in cluster {settings.cluster!r}. Allow "
                    "UDP between them, and run 'gossipgroups check' on both hosts",
                )
        yield from diagnose_state(snapshot, settings)
    if node is not None and snapshots:
        me = NodeId(bytes.fromhex(node.node_id))
        if any(_is_live(snapshot, me) for snapshot in snapshots.values()):
            return  # peers reach the node, even if it is behind NAT
        yield unreachable(node)
    if advertised is not None:
        yield from _diagnose_nat(views, advertised)


def _diagnose_nat(views: Mapping[str, View], advertised: Address) -> Iterator[Finding]:
    for name, view in views.items():
        if view.nat_address is not None and view.nat_address.host != advertised.host:
            yield error(
                Cause.ADVERTISE,
                f"the advertised address {advertised} is probably unreachable because of NAT: {name} sees "
                f"this machine at {view.nat_address.host}. Forward the port, and pass the public address "
                "and port to --advertise",
            )


def choose_listeners(snapshots: Iterable[Snapshot], node: NodeReport | None) -> list[NodeRegister]:
    """Return one alive node of each other process that has a listener, or a sample if there are too many."""
    registers = {node_id: register for view in snapshots for node_id, register in view.registers.items()}
    own = None if node is None else registers.get(NodeId(bytes.fromhex(node.node_id)))
    by_listener = {
        register.listener: register
        for _, register in sorted(registers.items())  # ids are random, so the sample is too
        if register.status is Status.ALIVE and register.listener not in (None, own and own.listener)
    }
    return list(by_listener.values())[:MAX_LISTENERS]


def diagnose_listeners(outcomes: Mapping[NodeRegister, Tcp]) -> Iterator[Finding]:
    """Yield findings from TCP connections to peers that replied over UDP."""
    for outcome, (problem, advice) in _TCP_FAULTS.items():
        peers = sorted(f"{peer.name} (TCP {peer.listener})" for peer in outcomes if outcomes[peer] is outcome)
        if peers:
            yield note(
                Cause.TCP,
                f"UDP reaches {name_list(tuple(peers))}, but TCP from this machine {problem}. A busy process "
                f"there may be declared dead, and the jobs of a killed one wait as if its machine were lost: "
                f"{advice}",
            )
    if set(outcomes.values()) == {Tcp.ACCEPTED}:
        yield good(Cause.TCP, f"TCP reaches the {len(outcomes)} process(es) tested")


def diagnose_state(snapshot: Snapshot, settings: ProbeSettings) -> Iterator[Finding]:
    """Yield findings about the cluster's size, releases and keys."""
    live = [register for register in snapshot.registers.values() if register.status.live]
    if len(live) > MAX_LIVE:
        yield error(
            Cause.LIMIT,
            f"the cluster has {len(live)} live nodes, but changes cannot converge with more than {MAX_LIVE}: "
            "stop some nodes",
        )
    if outdated := snapshot.outdated_nodes():
        yield error(Cause.VERSION, describe_outdated(outdated, OLDEST_RELEASE))
    old = tuple(sorted(node.name for node in live if OLDEST_PROTOCOL <= node.version < PROTOCOL))
    if old:
        yield note(
            Cause.VERSION,
            f"{len(old)} of {len(live)} nodes run an older, compatible release: {name_list(old)}",
        )
    if PLAIN.id not in settings.key_ids and (
        accepting := tuple(
            node.name for node in snapshot.nodes() if node.status.live and PLAIN.id in node.key_ids
        )
    ):
        yield note(Cause.KEYS, f"node(s) {name_list(accepting)} still accept 'plain', so anyone can join")
    if settings.key_ids and (without := snapshot.without_key(settings.key_ids[0])):
        yield error(
            Cause.KEYS,
            f"the local primary key {settings.key_ids[0]} is missing on node(s) {name_list(without)}: "
            f"{KEY_ADVICE}",
        )


def _is_live(snapshot: Snapshot, node_id: NodeId) -> bool:
    register = snapshot.registers.get(node_id)
    return register is not None and register.status.live
