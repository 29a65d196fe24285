"""What follows from what the other nodes of the cluster say. Has no I/O of its own."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from gossipgroups.diagnostics.contacts import Asker, Contact, Tcp, Trouble, judge_contact
from gossipgroups.diagnostics.findings import Cause, Finding, Level, note, wrong
from gossipgroups.diagnostics.questions import Ask
from gossipgroups.diagnostics.running import Running, unreached
from gossipgroups.errors import some_of
from gossipgroups.protocol.ids import ANYBODY, Address, NodeId
from gossipgroups.protocol.registers import PROTOCOLS
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.wire.messages import MAX_LIVE


@dataclass(frozen=True, slots=True)
class View:
    """What a seed has sent of the cluster's state. `snapshot` is `None` if nothing has come."""

    node_id: NodeId = ANYBODY
    snapshot: Snapshot | None = None
    tcp: Tcp | None = None
    """How its process accepts connections; `None` if it does not want any."""
    translated: Address | None = None
    """The address at which it sees this machine, if this machine does not have it."""


def judge_lost(name: str, contact: Contact, asker: Asker) -> Iterator[Finding]:
    """Yield why a node is dead that was a member of the cluster."""
    if contact.trouble is Trouble.CLOSED:
        yield note(Cause.CLOSED, f"{name} has ended: its port is closed")
    elif Ask.ANY_CLUSTER in contact.answers and Ask.OURS not in contact.answers:
        yield note(Cause.CLUSTER, f"{name} has ended: a node of another cluster has its port now")
    else:
        findings = judge_contact(name, contact, asker, is_known=True)
        yield from (each for each in findings if each.level is not Level.GOOD)


def judge_views(
    views: Mapping[str, View], node: Running | None, asker: Asker, told: Address | None = None
) -> Iterator[Finding]:
    """Yield what the seeds say of the cluster.

    - `views`: what each seed says, by its name.
    - `told`: the address that others are told, if the node has found it itself.
    """
    known = {name: (view.node_id, view.snapshot) for name, view in views.items() if view.snapshot is not None}
    for name, view in views.items():
        if view.snapshot is None:
            yield wrong(
                Cause.MTU,
                f"{name} answers questions, but does not send its state: long datagrams from there get "
                "lost. Let fragments pass, or raise the MTU of the path",
                Cause.LOSS,
            )
        elif view.tcp not in (None, Tcp.ACCEPTED):
            yield note(
                Cause.TCP,
                f"{name} accepts no TCP connection from here. So others notice a killed process after a "
                "second, not at once: let TCP pass between the hosts",
            )
    for first, (_, snapshot) in list(known.items())[:1]:
        for name, (node_id, _) in known.items():
            if not _is_live(snapshot, node_id):
                yield wrong(
                    Cause.SPLIT,
                    f"{first} does not know {name}, though both are in cluster {asker.cluster!r}: they do "
                    "not reach each other. Let UDP pass between them, and run 'gossipgroups check' there",
                )
        yield from _judge_state(snapshot, asker)
    if node is not None and known:
        me = NodeId(bytes.fromhex(node.node_id))
        if any(_is_live(snapshot, me) for _, snapshot in known.values()):
            return
        yield unreached(node)
    for name, view in views.items():
        if told is not None and view.translated is not None and view.translated.host != told.host:
            yield wrong(
                Cause.ADVERTISE,
                f"others are told {told}, and {name} sees this machine at {view.translated.host}: the "
                "network translates addresses, so others probably do not reach it. Publish the port there, "
                "and name that address and port with --advertise",
            )


def _judge_state(snapshot: Snapshot, asker: Asker) -> Iterator[Finding]:
    live = [each for each in snapshot.registers.values() if each.status.live]
    if len(live) > MAX_LIVE:
        yield wrong(
            Cause.LIMIT,
            f"the cluster has {len(live)} live nodes, and no change converges with more than {MAX_LIVE}: "
            "stop some",
        )
    old = tuple(sorted(each.name for each in live if each.protocols & 15 < PROTOCOLS & 15))
    if old:
        yield note(
            Cause.VERSION,
            f"{len(old)} of {len(live)} nodes run an older release, which works: {some_of(old)}",
        )
    if asker.key_ids and (without := snapshot.without_key(asker.key_ids[0])):
        yield wrong(
            Cause.KEYS,
            f"node(s) {some_of(without)} do not hold key {asker.key_ids[0]}, with which this side encrypts: "
            "add it there, or they are cut off",
        )


def _is_live(snapshot: Snapshot, node_id: NodeId) -> bool:
    register = snapshot.registers.get(node_id)
    return register is not None and register.status.live
