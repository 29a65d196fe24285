"""What follows from how an address answers: who is there, and why not. Has no I/O of its own.

A node drops without a word what it cannot open. So do many firewalls. What tells the two apart is the host:
it reports a closed port, and answers an attempt to connect by TCP, unless a firewall drops that too.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum

from gossipgroups.config import FILLED_BYTES
from gossipgroups.diagnostics.findings import Cause, Finding, good, note, wrong
from gossipgroups.diagnostics.questions import Answer, Ask
from gossipgroups.protocol.ids import Address

LOSSY = 0.1
"""Share of lost answers from which on something is wrong with the network."""
HEADERS = {4: 28, 6: 48}
"""Bytes of the headers of IP and UDP, by the version of IP."""


class Trouble(Enum):
    """What the network or this machine reports."""

    CLOSED = "the port is closed"
    FORBIDDEN = "a firewall rejects it"
    FORBIDDEN_HERE = "this machine does not send it"
    NO_ROUTE = "there is no route"
    NO_HOST = "the host does not answer on its network"


class Tcp(Enum):
    """How an address answers an attempt to connect."""

    ACCEPTED = "accepted"
    REFUSED = "refused"
    SILENT = "silent"
    UNREACHABLE = "unreachable"


@dataclass(frozen=True, slots=True, kw_only=True)
class Contact:
    """What has come back from an address."""

    address: Address
    answers: Mapping[Ask, Answer] = field(default_factory=dict)
    """The first answer to each way of asking."""
    unread_key: str = ""
    """The id of a key that has sealed an answer, and that is not held here."""
    trouble: Trouble | None = None
    reporter: str = ""
    """The host that has reported it; empty if this machine has."""
    tcp: Tcp | None = None
    """Only tried if nothing else has come back."""
    lost: float = 0.0
    """The share of answers that are missing."""
    takes_full: bool = True
    """Whether a full datagram is answered."""
    largest_whole: float = math.inf
    """The size of the largest datagram that passes without being fragmented, or more than a full one."""

    @property
    def problem(self) -> Trouble | None:
        """What is reported of the address, be it for UDP or for TCP.

        The system gives up on a host that does not answer on its network, and says so at either.
        """
        return self.trouble or (Trouble.NO_HOST if self.tcp is Tcp.UNREACHABLE else None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Asker:
    """Who has asked."""

    cluster: str
    key_ids: tuple[str, ...] = ()
    """The ids of its keys; empty without keys."""
    slow: float = math.inf
    """Seconds from which on a round trip is too long for its config."""


def judge_contact(name: str, contact: Contact, asker: Asker, *, is_known: bool = False) -> Iterator[Finding]:
    """Yield what a contact shows.

    - `name`: whose address it is, as "seed one:7946".
    - `is_known`: whether the node that runs here has known a node at this address.
    """
    ours = contact.answers.get(Ask.OURS)
    if ours is None:
        yield _why_silent(name, contact, asker, is_known)
    elif ours.is_own:
        yield good(Cause.NODE, f"{name} is the address of this check: the node itself may be its own seed")
    else:
        yield good(
            Cause.NODE,
            f"{name} answers within {ours.seconds * 1000:.1f} ms: datagrams pass in both directions, and the "
            "cluster name and keys are right",
        )
        yield from _judge_path(name, contact, ours.seconds, asker)


def _judge_path(name: str, contact: Contact, seconds: float, asker: Asker) -> Iterator[Finding]:
    """Yield what is wrong on the way to a node that answers."""
    if contact.lost >= LOSSY:
        yield wrong(
            Cause.LOSS,
            f"{name}: {contact.lost:.0%} of the datagrams get lost on the way there or back. Look for an "
            "overloaded link or host",
        )
    if seconds > asker.slow:
        yield note(
            Cause.SLOW,
            f"{name} takes {seconds * 1000:.0f} ms to answer, and is asked again after "
            f"{asker.slow * 1000:.0f} ms: use the preset wan",
        )
    headers = HEADERS[6 if ":" in contact.address.host else 4]
    mtu = f"{contact.largest_whole + headers:.0f}" if contact.largest_whole < math.inf else "less"
    if not contact.takes_full:
        yield wrong(
            Cause.MTU,
            f"{name}: small datagrams pass, and full ones of {FILLED_BYTES} bytes do not. The MTU of the "
            f"path is too small ({mtu}), and fragments get lost. Raise it to {FILLED_BYTES + headers} on all "
            "links and tunnels, or let fragments pass",
        )
    elif contact.largest_whole < FILLED_BYTES:
        yield wrong(
            Cause.MTU,
            f"{name}: the MTU of the path is only {mtu}, so full datagrams are fragmented, and lost with any "
            f"of their fragments. Raise it to {FILLED_BYTES + headers} on all links and tunnels",
        )


def _why_silent(name: str, contact: Contact, asker: Asker, is_known: bool) -> Finding:
    """Return why there is no answer to a question of our cluster."""
    answers = contact.answers
    if contact.unread_key:
        return wrong(
            Cause.KEYS,
            f"{name} answers with key {contact.unread_key}, which is not held here: add that key here, or "
            "let it use one that both have",
        )
    if Ask.OTHER_KEYS in answers:
        return wrong(
            Cause.KEYS,
            f"{name} has key {answers[Ask.OTHER_KEYS].key_id}, but not {asker.key_ids[0]}, with which this "
            "side encrypts: add it there first",
        )
    if Ask.NO_KEYS in answers:
        return wrong(Cause.KEYS, f"{name} has no keys, and this side has: start it with the key file")
    if Ask.ANY_CLUSTER in answers:
        return wrong(
            Cause.CLUSTER,
            f"{name} is a node of another cluster than {asker.cluster!r}: give both the same cluster name",
        )
    if contact.problem is not None:
        return _explain(name, contact, contact.problem)
    if contact.tcp in (Tcp.ACCEPTED, Tcp.REFUSED):
        return _lost(name) if is_known else _unheard(name, asker)
    return wrong(
        Cause.FIREWALL,
        f"nothing comes back from {name}, neither by UDP nor by TCP: a firewall here, there or between drops "
        "everything, or the host is off. Let UDP pass in both directions",
        Cause.HOST,
    )


def _lost(name: str) -> Finding:
    """Return why a host is there, but not its node, which was in the cluster and so has the right keys."""
    return wrong(
        Cause.HANGS,
        f"{name} does not answer, but its host is there: the process hangs or is stopped, or a firewall "
        "drops UDP, perhaps in one direction only. Run 'gossipgroups check' there, too",
        Cause.FIREWALL,
        Cause.KEYS,  # it may have been started again with others
    )


def _unheard(name: str, asker: Asker) -> Finding:
    """Return why a host is there, but its port is neither answered nor reported as closed."""
    if asker.key_ids:
        keys = (
            f"a node drops what it cannot open, so it has other keys than {', '.join(asker.key_ids)}, or "
            "none: 'gossipgroups keys list' shows them there"
        )
    else:
        keys = "a node with keys drops what has none, so name its key file with --keys"
    return wrong(
        Cause.KEYS,
        f"{name} does not answer, but its host is there: {keys}. If that is not it, a firewall drops UDP, or "
        "the process hangs: run 'gossipgroups check' there",
        Cause.FIREWALL,
        Cause.HANGS,
        Cause.CLUSTER,  # of a release that does not answer questions to any cluster
    )


def _explain(name: str, contact: Contact, trouble: Trouble) -> Finding:
    """Return what a report of the network means."""
    host = contact.address.host
    by = f" by {contact.reporter}" if contact.reporter not in ("", host) else ""
    match trouble:
        case Trouble.CLOSED if by:
            return wrong(
                Cause.FIREWALL, f"{name}: the datagrams are rejected{by}, on the way. Let UDP pass there"
            )
        case Trouble.CLOSED:
            return wrong(
                Cause.CLOSED,
                f"{name}: nobody listens at UDP port {contact.address.port} of {host}. Start a node there, "
                "or correct the port or the name of the seed, also in DNS",
                Cause.FIREWALL,  # some reject in the host's name
            )
        case Trouble.FORBIDDEN:
            return wrong(
                Cause.FIREWALL, f"{name}: a firewall rejects the datagrams{by or f' at {host}'}. Let UDP pass"
            )
        case Trouble.FORBIDDEN_HERE:
            return wrong(
                Cause.FIREWALL, f"{name}: this machine's own firewall does not let it send there. Let UDP out"
            )
        case Trouble.NO_ROUTE if ":" in host:
            return wrong(
                Cause.FAMILY,
                f"{name} has an IPv6 address, and this machine has no IPv6 route to {host}. Give the seed an "
                "IPv4 address, or this machine an IPv6 one",
            )
        case Trouble.NO_ROUTE:
            return wrong(
                Cause.ROUTE,
                f"{name}: there is no route from here to {host}. Correct the address, or the routes",
            )
        case Trouble.NO_HOST:
            return wrong(
                Cause.HOST,
                f"{name}: no host answers at {host}. It is off, or has another address now",
            )
