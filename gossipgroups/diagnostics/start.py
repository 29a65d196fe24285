"""What follows from how a node is started here: its address, seeds and keys. Has no I/O of its own."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from errno import EACCES, EADDRINUSE, EADDRNOTAVAIL
from ipaddress import ip_address

from gossipgroups.diagnostics.findings import Cause, Finding, good, note, wrong
from gossipgroups.diagnostics.running import Running
from gossipgroups.discovery.url import is_local
from gossipgroups.errors import some_of
from gossipgroups.protocol.ids import Address


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """How a node is started, and what came of it."""

    wanted: Address
    """The address to bind, as the options have it."""
    bind: Address
    """The same, after a wildcard was chosen that fits the seeds."""
    error: int = 0
    """Why it cannot be bound: the number of the system's error, or 0."""
    reason: str = ""
    """The same as text."""
    seeds: Mapping[str, tuple[Address, ...]] = field(default_factory=dict)
    """Each seed with its addresses."""
    has_seeds: bool = True
    """Whether seeds were named. Otherwise they are the other nodes of this user on this machine."""
    directory_fault: str = ""
    """Why these cannot be found."""
    runtime_fault: str = ""
    """Why their files are not in `XDG_RUNTIME_DIR`, although that is set."""
    keys_fault: str = ""
    """Why the keys cannot be read."""
    key_ids: tuple[str, ...] = ()
    is_silent: bool = False
    """Whether a process of this machine does not answer. It may have a node of the cluster."""
    cluster: str
    clusters: tuple[str, ...] = ()
    """The other clusters of which this user runs nodes on this machine."""

    def may_ask(self, node: Running | None) -> bool:
        """Return whether the keys are known, without which no seed answers."""
        return not self.keys_fault and (bool(self.key_ids) or node is None or not node.key_ids)

    def addresses(self) -> dict[Address, str]:
        """Return the addresses to which a node would send, and what to call them."""
        what = "seed" if self.has_seeds else "node"
        return {
            address: f"{what} {seed}" if seed == str(address) else f"{what} {seed} ({address})"
            for seed, addresses in self.seeds.items()
            for address in addresses
            if _version(address) == _version(self.bind)
        }


def judge_start(start: Start, node: Running | None) -> Iterator[Finding]:
    """Yield what is wrong with the options, or with this machine. `node` is the one that runs here."""
    yield from _judge_bind(start, node)
    yield from _judge_keys(start, node)
    if start.directory_fault:
        yield wrong(
            Cause.DIRECTORY,
            f"processes of this machine do not find each other ({start.directory_fault}): put the directory "
            "right, or name seeds",
        )
    elif not start.seeds and not start.has_seeds and node is None and not start.is_silent:
        other = (
            f". Or name another --cluster: there are nodes of {some_of(start.clusters)}"
            if start.clusters
            else ""
        )
        yield wrong(
            Cause.NOBODY,
            f"this user runs no node of cluster {start.cluster!r} here, and no seed is named: start one with "
            "'gossipgroups node', or name one with --seeds, as 127.0.0.1:7946 if another user runs it here"
            f"{other}",
        )
    if start.runtime_fault:
        yield note(
            Cause.DIRECTORY,
            f"XDG_RUNTIME_DIR is ignored ({start.runtime_fault}), so nodes that were started with another "
            "one are not found: put it right, or name seeds",
        )
    fitting = start.addresses()
    for seed, addresses in start.seeds.items():
        if not addresses:
            advice = (
                "start a node with this seed and cluster name, and allow multicast to UDP port 5353"
                if is_local(seed)
                else "correct the name or its DNS record, or raise --join-timeout if DNS is slow"
            )
            yield wrong(Cause.NAME, f"seed {seed} does not resolve to any address: {advice}")
        elif not any(each in fitting for each in addresses):
            yield wrong(
                Cause.FAMILY,
                f"seed {seed} has {_version(addresses[0])} addresses only, and a node here uses "
                f"{_version(start.bind)}: give all nodes addresses of one kind, or bind another address",
            )


def _judge_bind(start: Start, node: Running | None) -> Iterator[Finding]:
    bind, host = start.bind, start.bind.host
    elsewhere = [each for each in start.addresses() if not ip_address(each.host).is_loopback]
    if _version(bind) != _version(start.wanted):
        yield note(
            Cause.FAMILY,
            f"the seeds have {_version(bind)} addresses only, so a node here uses {_version(bind)}, and all "
            "others must do so, too",
        )
    if ip_address(host).is_loopback and elsewhere:
        yield wrong(
            Cause.BIND,
            f"{host} reaches only this machine, and seed {elsewhere[0]} is on another: bind "
            f"{'[::]' if ':' in host else '0.0.0.0'}",  # noqa: S104
        )
    if not start.error:
        if node is None or bind.port not in (0, node.port):
            yield good(Cause.BIND, f"UDP address {bind} can be bound")
        elif bind.port:  # otherwise the node has drawn one, and none was tried
            yield good(Cause.BIND, f"UDP address {bind} is that of {node.name}")
    elif start.error == EADDRINUSE:
        yield wrong(
            Cause.BIND,
            f"UDP port {bind.port} is in use by another program, or by a node of another user or cluster. "
            "'ss -ulnp' shows it: stop it, or bind another port",
        )
    elif start.error == EADDRNOTAVAIL:
        yield wrong(
            Cause.BIND,
            f"this machine does not have the address {host}: bind one that it has, or all with 0.0.0.0",
        )
    elif start.error == EACCES:
        yield wrong(Cause.BIND, f"this user may not bind UDP port {bind.port}: choose one above 1023")
    else:
        yield wrong(Cause.BIND, f"UDP address {bind} cannot be bound: {start.reason}")


def _judge_keys(start: Start, node: Running | None) -> Iterator[Finding]:
    if start.keys_fault:
        yield wrong(Cause.KEYS, start.keys_fault)
    elif node is not None and node.key_ids != start.key_ids:
        if start.key_ids:
            yield wrong(
                Cause.KEYS,
                f"{node.name} has {_keys(node.key_ids)}, and the key file has {_keys(start.key_ids)}: start "
                "it with this file, or wait until it has read it again",
            )
        else:
            yield note(
                Cause.KEYS, f"{node.name} has keys, and no seed was asked without them: name them with --keys"
            )
    elif not start.key_ids and not ip_address(start.bind.host).is_loopback:
        others = ", as does any product that has kept the cluster name 'default', too"
        yield note(
            Cause.KEYS,
            "there are no keys: whoever can send to the port can take part"
            f"{others if start.cluster == 'default' else ''}. Use keys on every network that you share",
        )


def _keys(ids: tuple[str, ...]) -> str:
    return f"key(s) {', '.join(ids)}" if ids else "no keys"


def _version(address: Address) -> str:
    return "IPv6" if ":" in address.host else "IPv4"
