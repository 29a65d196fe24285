"""`gossipgroups check`: inspects this machine, its node and the seeds, without changing the cluster.

This module gathers the evidence, and the rest of the package interprets it.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from itertools import chain, starmap

import trio

from gossipgroups.cli.check.cluster import (
    View,
    choose_listeners,
    diagnose_listeners,
    diagnose_lost,
    diagnose_state,
    diagnose_views,
)
from gossipgroups.cli.check.contacts import Contact, DeliveryError, ProbeSettings, diagnose_contact
from gossipgroups.cli.check.findings import Finding, Level
from gossipgroups.cli.check.machine import diagnose_machine
from gossipgroups.cli.check.probing import contact_all, try_listeners
from gossipgroups.cli.check.questions import ProbeKind
from gossipgroups.cli.check.reading import Clocks, read_machine
from gossipgroups.cli.check.running import (
    NodeReport,
    diagnose_advertised,
    diagnose_application,
    diagnose_running,
    diagnose_silent,
    read_address,
)
from gossipgroups.cli.check.start import Startup, diagnose_start
from gossipgroups.cli.options import Connection
from gossipgroups.cli.query.local import REPLY_TIMEOUT, LocalNode, find_nodes
from gossipgroups.cli.query.remote import observe
from gossipgroups.cli.query.sources import with_local_cluster
from gossipgroups.discovery.directory_entry import MAX_ENTRY_BYTES
from gossipgroups.discovery.key_source import find_keys, ring_of
from gossipgroups.discovery.local_directory import LocalDirectory
from gossipgroups.discovery.names import resolve, system_lookup
from gossipgroups.discovery.per_user import UNFINISHED, find_runtime_fault, make_directory
from gossipgroups.discovery.seeds import NamedSeeds
from gossipgroups.discovery.url import default_bind
from gossipgroups.errors import GossipError, InvalidValue
from gossipgroups.formatting.rows import Fields
from gossipgroups.formatting.text import printable
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import KeyRing
from gossipgroups.runtime.admin.server import network_id
from gossipgroups.transport.udp.advertise import first_address, has_address, is_loopback
from gossipgroups.transport.udp.binding import open_datagrams, wildcard_for
from gossipgroups.transport.udp.interface import family

MAX_VIEWS = 4
"""Maximum number of seeds queried for the cluster state."""


async def check(connection: Connection, selector: str | None, as_json: bool) -> int:
    """Print the findings and return the exit status, which is 1 if any finding is an error."""
    clocks = Clocks()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(clocks.watch)
        found = await diagnose(connection, selector)
        nursery.cancel_scope.cancel()
    found += diagnose_machine(read_machine(clocks))
    findings = sorted(dict.fromkeys(found), key=lambda finding: list(Level).index(finding.level))
    is_healthy = findings[0].level is not Level.WRONG
    if as_json:
        print(json.dumps({"ok": is_healthy, "findings": [asdict(finding) for finding in findings]}, indent=2))
    else:
        for finding in findings:
            print(printable(f"{finding.level:<5}  {finding.text}"))
    return not is_healthy


async def diagnose(connection: Connection, selector: str | None) -> list[Finding]:
    """Run the node and network checks. Raises `GossipError` for invalid options."""
    running, silent = await trio.to_thread.run_sync(find_nodes)
    if connection.seeds is None:
        connection = with_local_cluster(connection, running, selector)
    states = await _read_states(running, connection, selector)
    node = await _choose_node(states, connection)
    silent = [pid for pid in silent if network_id(pid) in (None, network_id())]
    findings = [
        *diagnose_silent(silent, REPLY_TIMEOUT),
        *chain.from_iterable(starmap(diagnose_application, states)),
    ]
    if node is not None:
        findings += diagnose_running(node)
        # Unset options default to those of the running node.
        seeds = node.state["seeds"] if connection.seeds is None else connection.seeds
        connection = replace(
            connection,
            bind=connection.bind or node.state["bind"],
            seeds=None if seeds is None else tuple(seeds),
            keys=connection.keys or node.state["keys"],
        )
    clusters = {local.cluster for local in running} - {connection.cluster}
    start, ring = await _dry_run(connection, node, tuple(sorted(clusters)))
    start = replace(start, is_silent=bool(silent))
    if not start.can_probe(node):
        return [*findings, *diagnose_start(start, node)]
    names, lost = start.addresses(), {} if node is None else node.lost()
    # A different port means that the options describe a new node, not the running one.
    own = node if node is not None and start.bind.port in (0, node.port) else None
    bound = start.bind
    if start.error or (is_loopback(bound.host) and not all(is_loopback(peer.host) for peer in names)):
        bound = Address("::" if ":" in bound.host else "0.0.0.0", 0)  # noqa: S104
    elif own is not None:
        bound = bound._replace(port=0)
    advertised = await _advertised_address(connection, bound, names, own)
    addresses = {
        peer for peer in (advertised, *names, *lost) if peer is not None and family(peer) == family(bound)
    }
    contacts = await contact_all(bound, addresses, connection.cluster, ring)
    if not start.has_seeds:  # a killed process leaves a stale directory entry
        stale = {str(peer) for peer in names if contacts[peer].error is DeliveryError.CLOSED}
        start = replace(start, seeds={seed: start.seeds[seed] for seed in start.seeds if seed not in stale})
        names = start.addresses()
    findings += diagnose_start(start, node)
    # A key mismatch, which `diagnose_start` already reported, would also fail the probe of our own address.
    shares_keys = (
        node is None
        or node.key_ids == start.key_ids
        or {*node.key_ids[:1], *start.key_ids[:1]} <= {*node.key_ids} & {*start.key_ids}
    )
    # A node that waits for a seed in the background answers nobody else.
    is_starting = own is not None and own.state.get("phase") == "starting"
    if advertised in contacts and shares_keys and not (is_starting and _is_silent(contacts[advertised])):
        node_id = None if own is None else own.node_id
        findings.append(
            diagnose_advertised(contacts[advertised], node_id, is_local=has_address(advertised.host))
        )
    settings = ProbeSettings(
        cluster=connection.cluster, key_ids=start.key_ids, slow=connection.config.probe_timeout
    )
    known = {address for address in contacts if node is not None and node.knows(address, start.key_ids)}
    for address, name in names.items():
        if address != advertised:
            findings += diagnose_contact(name, contacts[address], settings, is_known=address in known)
    for address, name in lost.items():
        if address in contacts and address not in names:
            findings += diagnose_lost(name, contacts[address], settings, is_known=address in known)
    others = [peer for peer in names if _is_peer(contacts[peer], node)][:MAX_VIEWS]
    views = {names[peer]: await _fetch_view(connection, bound, peer) for peer in others}
    sources = list(views.values())
    if not sources and advertised is not None and advertised in contacts and _is_peer(contacts[advertised]):
        sources = [await _fetch_view(connection, bound, advertised)]  # the local node may be the only seed
        if sources[0].snapshot is not None:
            findings += diagnose_state(sources[0].snapshot, settings)
    peers = choose_listeners((view.snapshot for view in sources if view.snapshot is not None), node)
    return [
        *findings,
        *diagnose_listeners(await try_listeners(bound._replace(port=0), peers, connection.cluster, ring)),
        *diagnose_views(views, node, settings, advertised if connection.advertise is None else None),
    ]


async def _read_states(
    running: list[LocalNode], connection: Connection, selector: str | None
) -> list[tuple[LocalNode, Fields]]:
    """Return the selected local nodes, each with its status."""
    found: list[tuple[LocalNode, Fields]] = []
    for candidate in running:
        if candidate.cluster == connection.cluster and candidate.matches(selector):
            with suppress(GossipError):  # the process exited
                [state] = await trio.to_thread.run_sync(candidate.read, "check")
                if state["network"] == network_id():
                    found.append((candidate, state))
    if not found and selector is not None:
        raise GossipError(f"--ask {selector}: no such local node in cluster {connection.cluster!r}")
    return found


async def _choose_node(found: list[tuple[LocalNode, Fields]], connection: Connection) -> NodeReport | None:
    """Return the status report of a local node, preferring one with the same `bind`, then the oldest."""
    if not found:
        return None
    node, state = max(
        found, key=lambda candidate: (candidate[1]["bind"] == connection.bind, candidate[0].seconds)
    )
    return NodeReport(
        name=str(node),
        node_id=node.node_id,
        address=node.address,
        state=state,
        nodes=await trio.to_thread.run_sync(node.read, "nodes"),
        seconds=node.seconds,
    )


async def _dry_run(
    connection: Connection, node: NodeReport | None, clusters: tuple[str, ...]
) -> tuple[Startup, KeyRing | None]:
    """Rehearse a node's startup, stopping before the first datagram."""
    given = connection.seeds
    seeds: dict[str, tuple[Address, ...]] = {}
    directory_fault, runtime_fault, keys_fault, ring = "", "", "", None
    if given is None:
        try:
            await trio.to_thread.run_sync(_try_directory)
        except OSError as error:
            directory_fault = f"{error.filename or 'the per-user directory'}: {error.strerror or error}"
        others = await LocalDirectory(connection.cluster).addresses()
        seeds = {
            str(address): (address,) for address in others if node is None or str(address) != node.address
        }
        runtime_fault = find_runtime_fault()
    else:
        seeds = await resolve_seeds(given, connection.cluster, connection.join_timeout)
    try:
        ring = None if connection.keys is None else ring_of(find_keys(connection.keys))
    except GossipError as error:
        keys_fault = str(error)
    text = connection.bind or default_bind(given)
    wanted = (await resolve(text, partial(_look_up, connection.join_timeout)))[:1]
    if not wanted:
        raise InvalidValue(f"cannot resolve bind address {text!r}; specify an address of this machine")
    bind = wildcard_for(wanted[0], [address for addresses in seeds.values() for address in addresses])
    failure = OSError()
    if node is None or bind.port not in (0, node.port):
        bind, failure = await _try_to_bind(bind)
    start = Startup(
        wanted=wanted[0],
        bind=bind,
        error=failure.errno or 0,
        reason=failure.strerror or "",
        seeds=seeds,
        has_seeds=given is not None,
        directory_fault=directory_fault,
        runtime_fault=runtime_fault,
        keys_fault=keys_fault,
        key_ids=ring.ids if ring else (),
        cluster=connection.cluster,
        clusters=clusters,
    )
    return start, ring


async def resolve_seeds(
    seeds: tuple[str, ...], cluster: str, seconds: float
) -> dict[str, tuple[Address, ...]]:
    """Look up all seeds concurrently, and return the addresses that each yields within `seconds`."""
    sources = {seed: NamedSeeds((seed,), cluster) for seed in seeds}
    try:
        with trio.move_on_after(seconds):
            async with trio.open_nursery() as nursery:
                for source in sources.values():
                    nursery.start_soon(source.refresh)
    finally:
        for source in sources.values():
            await source.withdraw()
    return {seed: source.known for seed, source in sources.items()}


async def _look_up(seconds: float, name: str) -> list[str]:
    with trio.move_on_after(seconds):
        return await system_lookup(name)
    return []


def _try_directory() -> None:
    """Write a test file to the per-user directory. Raises `OSError`, for example if the disk is full."""
    directory = make_directory()
    try:
        with tempfile.TemporaryFile(dir=directory, prefix=UNFINISHED) as file:
            file.write(bytes(MAX_ENTRY_BYTES))
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(directory)) from None


async def _try_to_bind(bind: Address) -> tuple[Address, OSError]:
    """Bind and release the address. Return the bound address and an error, which is empty on success."""
    try:
        datagrams = open_datagrams(bind)
    except OSError as error:
        return bind, error
    datagrams.close()
    return datagrams.address, OSError()


async def _advertised_address(
    connection: Connection, bound: Address, seeds: Iterable[Address], own: NodeReport | None
) -> Address | None:
    """Return the advertised address, if known. Raises `InvalidValue` if `advertise` is invalid.

    `own` is the running node that the options describe.
    """
    if own is not None:
        address = read_address(own.address)
        if connection.advertise is None:
            return address
        bound = bound._replace(port=own.port or address.port)
    look_up = partial(_look_up, connection.join_timeout)
    return await first_address(bound, connection.advertise, [*seeds], look_up) if bound.port else None


def _is_peer(contact: Contact, node: NodeReport | None = None) -> bool:
    """Return whether a node other than `node` replied."""
    reply = contact.replies.get(ProbeKind.OURS)
    if reply is None or reply.is_own or reply.node_id is None:
        return False
    return node is None or reply.node_id.hex() != node.node_id


async def _fetch_view(connection: Connection, bound: Address, seed: Address) -> View:
    """Fetch a seed's cluster state, from the host at which the node is bound."""
    try:
        observation = await observe(replace(connection, seeds=(str(seed),), bind=str(bound._replace(port=0))))
    except GossipError:
        return View()
    is_behind_nat = observation.seen_at is not None and not has_address(observation.seen_at.host)
    return View(
        observation.node.node_id,
        observation.snapshot,
        nat_address=observation.seen_at if is_behind_nat else None,
    )


def _is_silent(contact: Contact) -> bool:
    return not contact.replies and contact.problem is None
