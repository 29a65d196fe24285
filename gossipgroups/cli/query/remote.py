"""Looks at a cluster from afar, where no node runs on this machine or seeds are named.

Looks at a cluster from afar with an `Observer`, which no node takes for a member.
"""

from __future__ import annotations

import os
import random
import sys
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from math import inf

import trio

from gossipgroups.cli.options import Connection
from gossipgroups.discovery.key_source import find_keys, ring_of
from gossipgroups.discovery.local_directory import LocalDirectory
from gossipgroups.discovery.names import resolve
from gossipgroups.discovery.seeds import NamedSeeds, Seeds
from gossipgroups.discovery.url import check_seed, default_bind
from gossipgroups.errors import BadPacket, GossipError, SeedsUnreachable
from gossipgroups.formatting.rows import Fields, group_rows, member_rows, node_rows
from gossipgroups.formatting.text import printable
from gossipgroups.protocol.ids import Address, Peer
from gossipgroups.protocol.observer import Observer
from gossipgroups.protocol.sightings import Sightings
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.wire.seal import make_seal
from gossipgroups.runtime.joining import LOOK_SECONDS
from gossipgroups.transport.udp.binding import open_datagrams, wildcard_for
from gossipgroups.transport.udp.interface import Datagrams

REPEAT_SECONDS = 0.25
"""Time after which a question is repeated."""


@dataclass(frozen=True, slots=True)
class Seen:
    """What a seed has said."""

    snapshot: Snapshot
    node: Peer
    """Which node it is."""
    seen_at: Address | None
    """The address at which it sees this machine. Nodes of older releases do not say it."""
    gone: int | None
    """How many nodes it knows to be gone. Known only if that was asked, and not from older releases."""
    sightings: Sightings
    """Since when the nodes that are gone have been so."""


async def observe(connection: Connection, with_gone: bool = False) -> Seen:
    """Return what a seed says, if wanted also of nodes that are gone.

    Raises `GossipError` if none answers in time.
    """
    names = None if connection.seeds is None else tuple(map(check_seed, connection.seeds))
    cluster = connection.cluster
    seeds: Seeds = LocalDirectory(cluster) if names is None else NamedSeeds(names, cluster)
    ring = None if connection.keys is None else ring_of(find_keys(connection.keys))
    observer = Observer(make_seal(cluster, ring, os.urandom), random.SystemRandom(), with_gone)
    try:
        with trio.move_on_after(connection.join_timeout):
            await _query(observer, seeds, connection.bind or default_bind(names))
    finally:
        if names is not None:
            await seeds.withdraw()
    if not observer.is_complete or observer.node is None:
        if names is None:
            raise GossipError(nobody(cluster))
        raise SeedsUnreachable(seeds.describe(), connection.join_timeout)
    snapshot = Snapshot().next(observer.state, 0)
    sightings = observer.state.sightings.copy({}, observer.state.tombstones.now)
    for node_id in observer.state.live.ids:
        del sightings.changed_at[node_id]  # an observer knows only since when it has looked
    return Seen(snapshot, observer.node, observer.seen_at, observer.gone, sightings)


def nobody(cluster: str) -> str:
    """Return what to say if no node was found."""
    return (
        f"no other node of cluster {cluster!r} was found: start one with 'gossipgroups node', or name one "
        "with --seeds host:port; --keys must be the same there"
    )


async def _query(observer: Observer, seeds: Seeds, endpoint: str) -> None:
    """Fetch the state of the first seed that replies. Names are resolved as in a starting coordinator."""
    named = seeds if isinstance(seeds, NamedSeeds) else None
    first = await (seeds.addresses() if named is None else named.addresses(retry=REPEAT_SECONDS))
    bind = await resolve(endpoint)
    if not first or not bind:
        return

    def addresses() -> tuple[Address, ...]:
        return first if named is None else named.known

    async with trio.open_nursery() as nursery:
        with closing(await open_datagrams(wildcard_for(bind[0], first), nursery)) as datagrams:
            if named is not None:
                nursery.start_soon(named.poll, REPEAT_SECONDS)
            # The directory may name only nodes that have crashed.
            with trio.move_on_after(LOOK_SECONDS if named is None else inf):
                await _exchange(observer, datagrams, addresses, lambda: observer.node is not None)
            if observer.node is not None:
                await _exchange(observer, datagrams, addresses, lambda: observer.is_complete)
        nursery.cancel_scope.cancel()


async def _exchange(
    observer: Observer,
    datagrams: Datagrams,
    seeds: Callable[[], tuple[Address, ...]],
    is_over: Callable[[], bool],
) -> None:
    """Carry datagrams between the observer and the seeds until `is_over`. Repeats what may have been lost."""
    while not is_over():
        observer.ask(seeds())
        with trio.move_on_after(REPEAT_SECONDS) as scope:
            while True:
                for datagram, address in observer.datagrams():
                    datagrams.send(datagram, address)
                if is_over():
                    return
                await datagrams.readable()
                datagrams.refused()  # the socket stays readable until its error queue is drained
                for datagram_untrusted, _ in datagrams.receive():
                    try:
                        observer.receive(datagram_untrusted, trio.current_time())
                    except BadPacket:
                        continue  # from a stranger, or with other keys
                    scope.deadline = trio.current_time() + REPEAT_SECONDS


class Afar:
    """The first seed that answers, each time anew."""

    def __init__(self, connection: Connection, *, with_dead: bool) -> None:
        self.cluster = connection.cluster
        self._connection = connection
        self._with_dead = with_dead
        self._node_id = b""
        """The node that has answered last."""

    def read(self, show: str, group: str | None = None) -> list[Fields]:
        """Return what the seed holds. Raises `GossipError`."""
        seen = trio.run(observe, self._connection, self._with_dead)
        (node_id, address), registers = seen.node, seen.snapshot.registers
        if node_id != self._node_id:
            self._node_id = node_id
            name = registers[node_id].name if node_id in registers else node_id.hex()
            print(f"asked {printable(name)} ({address}) from afar", file=sys.stderr)
            if self._with_dead:
                _say_what_is_missing(seen)
        return _rows(seen, show, group)


def _say_what_is_missing(seen: Seen) -> None:
    told = sum(not each.status.live for each in seen.snapshot.registers.values())
    if seen.gone is None and not told:
        print("it runs an older release, which may not say from afar who is gone", file=sys.stderr)
    elif seen.gone is not None and told < seen.gone:
        print(f"it has told of the last {told} of {seen.gone} nodes that are gone", file=sys.stderr)


def _rows(seen: Seen, show: str, group: str | None) -> list[Fields]:
    if show == "groups":
        return list(group_rows(seen.snapshot))
    return list(
        node_rows(seen.snapshot, seen.sightings) if group is None else member_rows(seen.snapshot, group)
    )
