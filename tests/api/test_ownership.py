"""The owner of a key: the same for all, and another one only if it must be."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import gossipgroups as gg

KEYS = ("red", "green", "blue", b"\xff")
NAMES = st.text(min_size=1, max_size=8)
MEMBERS = st.sets(NAMES, min_size=1, max_size=8)


@given(MEMBERS, st.text(), st.randoms())
def test_the_order_of_the_members_does_not_count(members: set[str], key: str, random: Any) -> None:
    shuffled = sorted(members)
    random.shuffle(shuffled)
    assert (
        gg.owner(members, key)
        == gg.owner(shuffled, key)
        == gg.owner(members, key.encode("utf-8", "surrogatepass"))
    )


@given(MEMBERS, NAMES, st.text())
def test_a_new_member_takes_keys_only_for_itself(members: set[str], new: str, key: str) -> None:
    assert gg.owner(members | {new}, key) in (gg.owner(members, key), new)


def test_keys_are_shared_by_weight() -> None:
    owned = Counter(gg.owner({"a": 1, "b": 2, "c": 0, "d": 1}, f"key {number}") for number in range(8000))
    assert owned.keys() == {"a", "b", "d"}
    assert 0.45 < owned["b"] / 8000 < 0.55
    assert 0.2 < owned["a"] / 8000 < 0.3


def test_without_members_nobody_owns_a_key() -> None:
    assert gg.owner([], "key") is None
    assert gg.owner({"a": 0}, "key") is None


@pytest.mark.parametrize("weight", [-1, float("nan"), float("inf"), 10**400, "2", True])
def test_a_weight_is_a_number(weight: Any) -> None:
    with pytest.raises(gg.InvalidValue, match="weight of member 'a'"):
        gg.owner({"a": weight}, "key")


@pytest.mark.parametrize(
    ("members", "key", "why"),
    [
        ("host-1", "key", "get_members"),
        (7, "key", "get_members"),
        ([7], "key", "member id"),
        (["a"], 7, "key is 7"),
    ],
)
def test_other_arguments_are_refused(members: Any, key: Any, why: str) -> None:
    with pytest.raises(gg.InvalidValue, match=why):
        gg.owner(members, key)


def test_owners_stay_the_same_in_later_releases() -> None:
    """Processes of two releases must agree on them."""
    assert [gg.owner([f"host-{number}" for number in range(5)], key) for key in KEYS] == [
        "host-3",
        "host-2",
        "host-0",
        "host-1",
    ]
