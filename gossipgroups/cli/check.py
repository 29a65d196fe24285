"""`gossipgroups check`: looks at this machine, its node and the seeds, and says what is wrong.

`gossipgroups.diagnostics` decides what follows from what is found here. Nothing in the cluster changes by this.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial

import trio

from gossipgroups.cli.options import Connection
from gossipgroups.cli.query.local import ANSWER_SECONDS, LocalNode, find_nodes
from gossipgroups.cli.query.remote import observe
from gossipgroups.cli.query.sources import in_cluster_here
from gossipgroups.config import PRESETS
from gossipgroups.diagnostics.cluster import View, judge_lost, judge_views
from gossipgroups.diagnostics.contacts import Asker, Contact, Trouble, judge_contact
from gossipgroups.diagnostics.findings import Finding, Level
from gossipgroups.diagnostics.machine import judge_machine
from gossipgroups.diagnostics.probing import connect, contact_all
from gossipgroups.diagnostics.questions import Ask
from gossipgroups.diagnostics.reading import Clocks, read_machine
from gossipgroups.diagnostics.running import Running, judge_running, judge_silent, judge_told, read_address
from gossipgroups.diagnostics.start import Start, judge_start
from gossipgroups.discovery.directory_entry import MAX_ENTRY_BYTES
from gossipgroups.discovery.key_source import find_keys, ring_of
from gossipgroups.discovery.local_directory import LocalDirectory
from gossipgroups.discovery.names import ask_system, resolve
from gossipgroups.discovery.per_user import UNFINISHED, find_runtime_fault, make_directory
from gossipgroups.discovery.seeds import NamedSeeds
from gossipgroups.discovery.url import check_seed, default_bind
from gossipgroups.errors import GossipError, InvalidValue
from gossipgroups.formatting.rows import Fields
from gossipgroups.formatting.text import printable
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import KeyRing
from gossipgroups.runtime.admin_server import network_id
from gossipgroups.transport.udp.advertise import first_address, has_address, is_loopback
from gossipgroups.transport.udp.binding import open_datagrams, wildcard_for
from gossipgroups.transport.udp.interface import family

MOST_VIEWS = 4
"""Seeds that are asked for the state of the cluster."""


async def check(connection: Connection, asked: str | None, as_json: bool) -> int:
    """Print what is wrong, and return the exit status: 1 if anything is."""
    clocks = Clocks()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(clocks.watch)
        found = await look(connection, asked)
        nursery.cancel_scope.cancel()
    found += judge_machine(read_machine(clocks))
    findings = sorted(dict.fromkeys(found), key=lambda each: list(Level).index(each.level))
    is_well = findings[0].level is not Level.WRONG
    if as_json:
        print(json.dumps({"ok": is_well, "findings": [asdict(each) for each in findings]}, indent=2))
    else:
        for each in findings:
            print(printable(f"{each.level:<5}  {each.text}"))
    return not is_well


async def look(connection: Connection, asked: str | None) -> list[Finding]:
    """Look at all but the machine itself. Raises `GossipError` for options that cannot be used."""
    running, silent = await trio.to_thread.run_sync(find_nodes)
    if connection.seeds is None:
        connection = in_cluster_here(connection, running, asked)
    node = await _find_node(running, connection, asked)
    silent = [each for each in silent if network_id(each) in (None, network_id())]
    findings = [*judge_silent(silent, ANSWER_SECONDS)]
    if node is not None:
        findings += judge_running(node)
        # What the options leave open is as the node was started.
        seeds = node.state["seeds"] if connection.seeds is None else connection.seeds
        connection = replace(
            connection,
            bind=connection.bind or node.state["bind"],
            seeds=None if seeds is None else tuple(seeds),
            keys=connection.keys or node.state["keys"],
        )
    clusters = {each.cluster for each in running} - {connection.cluster}
    start, ring = await _start(connection, node, tuple(sorted(clusters)))
    start = replace(start, is_silent=bool(silent))
    if not start.may_ask(node):
        return [*findings, *judge_start(start, node)]
    names, lost = start.addresses(), {} if node is None else node.lost()
    # With another port, the options are for a new node beside the one that runs here.
    own = node if node is not None and start.bind.port in (0, node.port) else None
    bound = start.bind
    if start.error or (is_loopback(bound.host) and not all(is_loopback(each.host) for each in names)):
        bound = Address("::" if ":" in bound.host else "0.0.0.0", 0)  # noqa: S104
    elif own is not None:
        bound = bound._replace(port=0)
    told = await _told(connection, bound, names, own)
    addresses = {each for each in (told, *names, *lost) if each is not None and family(each) == family(bound)}
    contacts = await contact_all(bound, addresses, connection.cluster, ring)
    if not start.has_seeds:  # a process that was killed leaves its file behind
        gone = {str(each) for each in names if contacts[each].trouble is Trouble.CLOSED}
        start = replace(start, seeds={seed: start.seeds[seed] for seed in start.seeds if seed not in gone})
        names = start.addresses()
    findings += judge_start(start, node)
    # A node with other keys is silent at its own address, too. `judge_start` has said so.
    shares_keys = (
        node is None or node.key_ids == start.key_ids or not {*node.key_ids}.isdisjoint(start.key_ids)
    )
    if told in contacts and shares_keys:
        node_id = None if own is None else own.node_id
        findings.append(judge_told(contacts[told], node_id, is_here=has_address(told.host)))
    asker = Asker(
        cluster=connection.cluster, key_ids=start.key_ids, slow=PRESETS[connection.preset]().probe_timeout
    )
    for address, name in names.items():
        if address != told:
            is_known = node is not None and node.knows(address)
            findings += judge_contact(name, contacts[address], asker, is_known=is_known)
    for address, name in lost.items():
        if address in contacts and address not in names:
            findings += judge_lost(name, contacts[address], asker)
    others = [each for each in names if _is_other(contacts[each], node)][:MOST_VIEWS]
    views = {names[each]: await _view(replace(connection, seeds=(str(each),), bind=None)) for each in others}
    return [*findings, *judge_views(views, node, asker, told if connection.advertise is None else None)]


async def _find_node(running: list[LocalNode], connection: Connection, asked: str | None) -> Running | None:
    """Return the node of the cluster that runs here, with what it says.

    Of several, it is the one that was started with the same `bind`, or the oldest.
    """
    found: list[tuple[LocalNode, Fields]] = []
    for each in running:
        if each.cluster == connection.cluster and each.is_called(asked):
            with suppress(GossipError):  # it has ended
                [state] = await trio.to_thread.run_sync(each.read, "check")
                if state["network"] == network_id():
                    found.append((each, state))
    if not found:
        if asked is not None:
            raise GossipError(
                f"--ask {asked}: no node of cluster {connection.cluster!r} answers to that here"
            )
        return None
    node, state = max(found, key=lambda each: (each[1]["bind"] == connection.bind, each[0].seconds))
    return Running(
        name=str(node),
        node_id=node.node_id,
        address=node.address,
        state=state,
        nodes=await trio.to_thread.run_sync(node.read, "nodes"),
        seconds=node.seconds,
    )


async def _start(
    connection: Connection, node: Running | None, clusters: tuple[str, ...]
) -> tuple[Start, KeyRing | None]:
    """Do what a node does at its start, up to the first datagram."""
    given = None if connection.seeds is None else tuple(map(check_seed, connection.seeds))
    seeds: dict[str, tuple[Address, ...]] = {}
    directory_fault, runtime_fault, keys_fault, ring = "", "", "", None
    if given is None:
        try:
            await trio.to_thread.run_sync(_try_directory)
        except OSError as error:
            directory_fault = f"{error.filename or 'the per-user directory'}: {error.strerror or error}"
        others = await LocalDirectory(connection.cluster).addresses()
        seeds = {str(each): (each,) for each in others if node is None or str(each) != node.address}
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
        raise InvalidValue(f"bind {text!r} does not resolve: give an address of this machine")
    bind = wildcard_for(wanted[0], [each for addresses in seeds.values() for each in addresses])
    failure = OSError()
    if node is None or bind.port not in (0, node.port):
        bind, failure = await _try_to_bind(bind)
    start = Start(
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
        return await ask_system(name)
    return []


def _try_directory() -> None:
    """Do what a node does to be found without seeds. Raises `OSError`, also if the disk is full."""
    directory = make_directory()
    try:
        with tempfile.TemporaryFile(dir=directory, prefix=UNFINISHED) as file:
            file.write(bytes(MAX_ENTRY_BYTES))
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(directory)) from None


async def _try_to_bind(bind: Address) -> tuple[Address, OSError]:
    """Return the bound address, which is free again, or the error."""
    async with trio.open_nursery() as nursery:
        try:
            datagrams = await open_datagrams(bind, nursery)
        except OSError as error:
            return bind, error
        datagrams.close()
        return datagrams.address, OSError()


async def _told(
    connection: Connection, bound: Address, seeds: Iterable[Address], own: Running | None
) -> Address | None:
    """Return the address that others are told, if that is known. Raises `InvalidValue` for `advertise`.

    `own` is the running node that the options are about.
    """
    if own is not None:
        address = read_address(own.address)
        if connection.advertise is None:
            return address
        bound = bound._replace(port=own.port or address.port)
    look_up = partial(_look_up, connection.join_timeout)
    return await first_address(bound, connection.advertise, seeds, look_up) if bound.port else None


def _is_other(contact: Contact, node: Running | None) -> bool:
    """Return whether a node has answered that does not run here."""
    answer = contact.answers.get(Ask.OURS)
    if answer is None or answer.is_own or answer.node_id is None:
        return False
    return node is None or answer.node_id.hex() != node.node_id


async def _view(connection: Connection) -> View:
    """Ask a seed for the state of the cluster, and try its TCP port."""
    try:
        seen = await observe(connection)
    except GossipError:
        return View()
    register = seen.snapshot.registers.get(seen.node.node_id)
    listener = None if register is None else register.listener
    is_translated = seen.seen_at is not None and not has_address(seen.seen_at.host)
    return View(
        seen.node.node_id,
        seen.snapshot,
        tcp=None if listener is None else await connect(listener),
        translated=seen.seen_at if is_translated else None,
    )
