"""Builds and reads a node's reply to `AskAbsent`."""

from collections.abc import Iterable
from dataclasses import replace
from itertools import accumulate
from operator import attrgetter

from gossipgroups.config import Config
from gossipgroups.protocol.ids import decode_name, encode_name
from gossipgroups.protocol.packing import pack
from gossipgroups.protocol.quorum.absent import AbsentNode
from gossipgroups.protocol.quorum.founding import Founding
from gossipgroups.protocol.quorum.standing import SeedHosts
from gossipgroups.protocol.wire.codec import SECTION_CAPACITY, pack_section
from gossipgroups.protocol.wire.messages import MAX_ENTRIES, Absent, Absentee, FoundingState, encode_time

MAX_HOST_BYTES = 160
"""The room for the names of hosts in a datagram. It holds at least 9 IPv4 addresses."""


def empty_answer(after: bytes, config: Config) -> Absent:
    """Return the reply of a node that does not count voters."""
    return Absent(
        after=after,
        has_more=0,
        absentees=[],
        exited=[],
        vouches_for=b"",
        live=0,
        has_jobs=0,
        is_waiting=0,
        voters=0,
        reached=0,
        drain_timeout=encode_time(config.drain_timeout),
        doubt_timeout=encode_time(config.doubt_timeout),
    )


def founding_state(founding: Founding, *, has_jobs: bool) -> FoundingState:
    """Return the section that precedes a reply or a question. Only a node with jobs waits."""
    state = FoundingState(int(founding.is_founded), int(founding.misses_sibling), 0, 0, [], 0)
    if not has_jobs or (awaited := founding.awaited) is None:
        return state
    return state._replace(
        is_waiting=1,
        is_minority=int(awaited.is_minority),
        silent=pack_hosts(dict.fromkeys(awaited.occupied + awaited.silent)),
        occupied=len(awaited.occupied),
    )


def awaited_in(state: FoundingState) -> SeedHosts | None:
    """Return the hosts that the sender of this section waits for, if it does."""
    silent = tuple(map(decode_name, state.silent))
    return SeedHosts(silent, silent[: state.occupied], bool(state.is_minority)) if state.is_waiting else None


def pack_hosts(hosts: Iterable[str]) -> list[bytes]:
    """Encode as many of these hosts as fit in `MAX_HOST_BYTES`."""
    names = list(map(encode_name, hosts))
    sizes = accumulate(len(name) + 2 for name in names)
    return [name for name, size in zip(names, sizes, strict=True) if size <= MAX_HOST_BYTES][:MAX_ENTRIES]


def with_page(answer: Absent, nodes: Iterable[AbsentNode], reserved: int, now: float) -> Absent:
    """Add the nodes whose ids follow `answer.after`, as far as they fit in one datagram."""
    room = capacity = SECTION_CAPACITY - reserved - len(pack_section(answer))
    page: list[Absentee] = []
    for node in sorted(nodes, key=attrgetter("node_id")):
        if node.node_id > answer.after:
            entry = node.encode(now)
            if len(entry.claims) > MAX_ENTRIES or len(pack(entry)) > capacity:
                entry = replace(node, claims=None).encode(now)  # the asker then waits with all shards
            room -= len(pack(entry))
            if room < 0:
                return answer._replace(absentees=page, has_more=1)
            page.append(entry)
    return answer._replace(absentees=page)
