"""Rendezvous hashing is deterministic and moves as few keys as possible."""

from __future__ import annotations

from collections import Counter
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

import gossipgroups as gg

KEYS = ("red", "green", "blue", b"\xff")
NAMES = st.text(min_size=1, max_size=8)
MEMBERS = st.sets(NAMES, min_size=1, max_size=8)


@given(MEMBERS, st.text(), st.randoms())
def test_owner_is_independent_of_member_order(members: set[str], key: str, random: Any) -> None:
    shuffled = sorted(members)
    random.shuffle(shuffled)
    assert (
        gg.owner(members, key)
        == gg.owner(shuffled, key)
        == gg.owner(members, key.encode("utf-8", "surrogatepass"))
    )


@given(MEMBERS, NAMES, st.text())
def test_join_moves_keys_only_to_the_new_member(members: set[str], new: str, key: str) -> None:
    assert gg.owner(members | {new}, key) in (gg.owner(members, key), new)


def test_keys_are_distributed_by_weight() -> None:
    owned = Counter(gg.owner({"a": 1, "b": 2, "c": 0, "d": 1}, f"key {number}") for number in range(8000))
    assert owned.keys() == {"a", "b", "d"}
    assert 0.45 < owned["b"] / 8000 < 0.55
    assert 0.2 < owned["a"] / 8000 < 0.3


def test_owner_is_none_without_members() -> None:
    assert gg.owner([], "key") is None
    assert gg.owner({"a": 0}, "key") is None


@pytest.mark.parametrize("weight", [-1, float("nan"), float("inf"), 10**400, "2", True])
def test_invalid_weight_is_rejected(weight: Any) -> None:
    with pytest.raises(gg.InvalidValue, match="weight of member 'a'"):
        gg.owner({"a": weight}, "key")


@pytest.mark.parametrize(
    ("members", "key", "why"),
    [
        ("host-1", "key", "get_members"),
        (7, "key", "get_members"),
        ([7], "key", "member id"),
        (["a"], 7.0, "'key' must be text, bytes, an int or a UUID, got 7.0"),
        (["a"], True, "got True"),
    ],
)
def test_invalid_members_or_key_are_rejected(members: Any, key: Any, why: str) -> None:
    with pytest.raises(gg.InvalidValue, match=why):
        gg.owner(members, key)


def test_owners_are_stable_across_releases() -> None:
    """Mixed-version clusters must agree on owners."""
    assert [gg.owner([f"host-{number}" for number in range(5)], key) for key in KEYS] == [
        "host-3",
        "host-2",
        "host-0",
        "host-1",
    ]


@pytest.mark.parametrize(
    ("key", "digest"),
    [
        ("acme", 0x302657B33C4DA281),
        (b"acme", 0x302657B33C4DA281),
        (17, 0x20398D138E4D7BB4),
        ("17", 0x20398D138E4D7BB4),
        ("é", 0xCB1ABF8BEFF3192F),
        ("", 0xE4A6A0577479B2B4),
        (b"\xff", 0xA72EEED9830CBF91),
        (UUID("12345678-1234-5678-1234-567812345678"), 0xB3662E28649E27DD),
    ],
)
def test_shards_are_stable_across_releases(key: Any, digest: int) -> None:
    """The digests are the output of `b2sum -l 64`."""
    for count in (1, 7, 256, 1000, 2**64):
        assert gg.shard_of(key, count) == digest % count


@pytest.mark.parametrize("count", [0, -1, 2.0, True, "4", None])
def test_invalid_shard_count_is_rejected(count: Any) -> None:
    with pytest.raises(gg.InvalidValue, match="'count' must be a positive integer"):
        gg.shard_of("key", count)
