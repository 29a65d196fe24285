"""Rendezvous hashing is deterministic and moves as few keys as possible."""

from collections import Counter
from hashlib import blake2b
from math import log
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

import gossipgroups as gg
from gossipgroups import ownership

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


def defined_owner(weights: dict[bytes, float], key: bytes) -> str | None:
    """Compute the owner as every release must, without any shortcut."""
    hashed_key, scores = blake2b(key, digest_size=8).digest(), []
    for name, weight in weights.items():
        uniform = int.from_bytes(blake2b(name, digest_size=8, key=hashed_key).digest())
        if weight:
            scores.append((-log((uniform + 1) / 2**64) / weight, name.decode("utf-8", "surrogateescape")))
    return min(scores)[1] if scores else None


@given(
    st.sampled_from([b"", b"h", b"host-", "é".encode()]),
    st.dictionaries(st.binary(max_size=4) | st.binary(min_size=120, max_size=140), st.floats(0, 1e9)),
    st.binary(),
)
def test_owner_follows_its_definition(prefix: bytes, suffixes: dict[bytes, float], key: bytes) -> None:
    weights: Any = {prefix + suffix: weight for suffix, weight in suffixes.items() if prefix + suffix}
    assert gg.owner(weights, key) == defined_owner(weights, key)
    assert gg.owner(iter(weights), key) == defined_owner(dict.fromkeys(weights, 1), key)


def test_lower_member_id_wins_if_scores_are_rounded_to_a_tie(monkeypatch: pytest.MonkeyPatch) -> None:
    """Finding such names would take about 100 million hashes."""
    hashes = [(3 << 62).to_bytes(8), ((3 << 62) + 1000).to_bytes(8)]
    monkeypatch.setattr(ownership.Owners, "_hashes", lambda self, key: hashes.copy())
    assert gg.owner(["a", "b"], "key") == gg.owner(["b", "a"], "key") == "a"


def test_owner_follows_changes_to_the_callers_collection() -> None:
    members, weights = ["a"], {"a": 1, "b": 0}
    assert gg.owner(members, "key") == gg.owner(weights, "key") == "a"
    members[0] = "b"
    weights.update(a=0, b=1)
    assert gg.owner(members, "key") == gg.owner(weights, "key") == "b"


def test_unchanged_members_are_validated_once(monkeypatch: pytest.MonkeyPatch) -> None:
    checked: list[str] = []
    monkeypatch.setattr(ownership, "check_name", lambda what, name: checked.append(name) or name)
    members = [f"validated-once-{number}" for number in range(5)]
    for key in KEYS:
        gg.owner(frozenset(members), key)
    assert sorted(checked) == members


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
