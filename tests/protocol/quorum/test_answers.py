"""The pages of a list of absent nodes."""

from dataclasses import replace
from math import inf

from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossipgroups import Config
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.quorum.absent import EVERY_GROUP, AbsentNode, pack_tags, tags_of
from gossipgroups.protocol.quorum.answers import MAX_HOST_BYTES, empty_answer, pack_hosts, with_page
from gossipgroups.protocol.wire.codec import SECTION_CAPACITY, pack_payload, pack_section, unpack_payload
from gossipgroups.protocol.wire.messages import MAX_EXITED, MAX_TAGS, FoundingState

NOW = 100.0
times = st.integers(0, 100).map(float)
nodes = st.builds(
    AbsentNode,
    node_id=st.binary(min_size=8, max_size=8).map(NodeId),
    name=st.sampled_from(["a", "n" * 255]),
    address=st.sampled_from([Address("10.0.0.1", 1), Address("2001:db8::1", 65535)]),
    tags=st.sampled_from([0, 1, MAX_TAGS, MAX_TAGS + 1]).map(lambda count: tags_of(map(str, range(count)))),
    lost_at=times,
    expires_at=st.sampled_from([inf, NOW + 600]),
    outvoted_at=st.just(inf) | times,
    hold_time=st.sampled_from([0.0, 11.2, 22.0, 3600.0]),
    claims=st.sampled_from([None, {}, {"a": b"x"}, {"a": bytes(512), "b": bytes(512), "c": bytes(512)}]),
)


LARGEST = AbsentNode(
    NodeId(bytes(8)),
    "n" * 255,
    Address("2001:db8::1", 65535),
    tags_of(map(str, range(MAX_TAGS))),
    -1e9,
    1e9,
    -1e9,
    None,
    3600.0,
)


@settings(max_examples=40)
@example([LARGEST])
@given(st.lists(nodes, max_size=12, unique_by=lambda node: node.node_id))
def test_pages_fit_a_datagram_and_carry_every_node(absent):
    full = {"exited": [bytes(8)] * MAX_EXITED, "vouches_for": pack_tags(tags_of(map(str, range(MAX_TAGS))))}
    hosts = pack_hosts(["h" * (MAX_HOST_BYTES - 2), "omitted"])
    state = pack_section(FoundingState(0, 0, 1, 0, hosts, 100))
    received, after, has_more = [], b"", True
    while has_more:
        packed = pack_section(
            with_page(empty_answer(after, Config())._replace(**full), absent, len(state), NOW)
        )
        assert len(state) + len(packed) <= SECTION_CAPACITY
        (page,) = unpack_payload(pack_payload([packed]))
        received += [AbsentNode.decode(entry, NOW) for entry in page.absentees]
        if has_more := page.has_more:
            after = page.absentees[-1].node_id

    def as_sent(node):
        """What does not fit must err towards waiting."""
        tags = node.tags if len(node.tags) <= MAX_TAGS else frozenset([EVERY_GROUP])
        return replace(node, tags=tags, claims=None if len(node.claims or ()) > 1 else node.claims)

    assert received == sorted(map(as_sent, absent), key=lambda node: node.node_id)
