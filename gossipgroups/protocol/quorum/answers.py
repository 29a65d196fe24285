"""Builds a node's reply to `AskAbsent`."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from operator import attrgetter

from gossipgroups.config import Config
from gossipgroups.protocol.packing import pack
from gossipgroups.protocol.quorum.absent import AbsentNode
from gossipgroups.protocol.wire.codec import SECTION_CAPACITY, pack_section
from gossipgroups.protocol.wire.messages import MAX_ENTRIES, Absent, Absentee, encode_time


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


def with_page(answer: Absent, nodes: Iterable[AbsentNode], now: float) -> Absent:
    """Add the nodes whose ids follow `answer.after`, as far as they fit in one datagram."""
    room = capacity = SECTION_CAPACITY - len(pack_section(answer))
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
