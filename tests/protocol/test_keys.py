"""Keys and key rings never leak secrets, and a ring always has a primary key."""

import copy
import pickle
import random
import traceback
from itertools import count

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock

from gossipgroups import PLAIN, Key, KeyInUse, KeyRing, UnknownKey, open_coordinator
from gossipgroups.errors import InvalidValue, LimitExceeded
from gossipgroups.protocol.keys import KEY_BYTES, MAX_KEYS, unpack_key_ids
from gossipgroups.testing import SimulatedNetwork

secrets = st.binary(min_size=KEY_BYTES, max_size=KEY_BYTES)
keys = st.one_of(secrets.map(Key), st.just(PLAIN))
rings = st.lists(keys, min_size=1, max_size=MAX_KEYS, unique_by=lambda key: key.packed_id).map(KeyRing)


@given(keys)
def test_key_round_trips_through_text(key: Key) -> None:
    assert Key.parse(key.text) == Key.parse(f" {key.text}\n") == key
    assert Key.parse(key.text).id == key.id


@given(secrets.map(Key))
def test_key_does_not_leak_through_repr_or_pickle(key: Key) -> None:
    shown = [repr(key), str(key), f"{key}", repr(KeyRing([key])), repr([key]), repr({"keys": KeyRing([key])})]
    for text in shown:
        assert key.text not in text
        assert key.secret.hex() not in text
        assert repr(key.secret) not in text
    with pytest.raises(TypeError):
        pickle.dumps(key)
    with pytest.raises(TypeError):
        copy.deepcopy(KeyRing([key]))


@given(secrets.map(Key), st.text(alphabet="!é=A", min_size=1, max_size=3))
def test_invalid_key_error_does_not_leak_input(key: Key, wrong: str) -> None:
    text = wrong + key.text
    with pytest.raises(InvalidValue) as caught:
        KeyRing.parse(f"# a comment\n\n{text}\n")
    trace = "".join(traceback.format_exception(caught.value))
    assert "line 3" in trace
    assert key.text not in trace


@pytest.mark.parametrize("secret", [b"", bytes(31), bytes(33), "x" * 32, bytearray(32), None, 7])
def test_key_has_32_bytes(secret: object) -> None:
    with pytest.raises(InvalidValue, match="32 random bytes"):
        Key(secret)  # type: ignore[arg-type]


@given(rings)
def test_ring_round_trips_through_text(ring: KeyRing) -> None:
    assert KeyRing.parse(ring.text) == ring
    assert KeyRing.parse("# the cluster's\n" + ring.text.replace("\n", "\n\n")) == ring
    assert unpack_key_ids(ring.packed_ids) == ring.ids


@given(rings, keys)
def test_rotation_leaves_only_the_new_key(ring: KeyRing, key: Key) -> None:
    if len(ring.keys) == MAX_KEYS or key.packed_id in {candidate.packed_id for candidate in ring.keys}:
        return
    changed = ring.add(key)
    assert changed.ids == (*ring.ids, key.id)
    assert changed.add(key) is changed
    changed = changed.use(key.id)
    assert changed.ids == (key.id, *ring.ids)
    for key_id in ring.ids:
        changed = changed.remove(key_id)
    assert changed == KeyRing([key])


@given(rings)
def test_primary_key_cannot_be_removed(ring: KeyRing) -> None:
    with pytest.raises(KeyInUse, match="switch to another key first"):
        ring.remove(ring.ids[0])


def test_unknown_key_error_lists_available_keys() -> None:
    ring = KeyRing([Key(bytes(32))])
    for change in (ring.use, ring.remove):
        with pytest.raises(UnknownKey, match=ring.ids[0]):
            change("ffff")


def test_empty_oversized_and_duplicate_rings_are_rejected() -> None:
    key = Key(bytes(32))
    with pytest.raises(InvalidValue, match="at least one"):
        KeyRing([])
    with pytest.raises(InvalidValue, match="at least one"):
        KeyRing.parse("# nothing\n")
    with pytest.raises(InvalidValue, match="have the id"):
        KeyRing([key, key])
    rng = random.Random(1)
    many = {
        candidate.id: candidate for candidate in (Key.generate(rng.randbytes) for _ in range(MAX_KEYS + 5))
    }
    with pytest.raises(LimitExceeded, match="keys"):
        KeyRing(list(many.values())[: MAX_KEYS + 1])


def test_plaintext_placeholder_key_has_no_secret() -> None:
    with pytest.raises(InvalidValue, match="no key"):
        _ = PLAIN.secret
    assert KeyRing.parse("plain\n").keys == (PLAIN,)
    assert not KeyRing([Key(bytes(32))]).accepts_plain


def test_generated_key_never_gets_the_id_reserved_for_plaintext() -> None:
    secrets = (number.to_bytes(KEY_BYTES, "big") for number in count())
    taken = next(key for key in map(Key, secrets) if key.packed_id == PLAIN.packed_id)
    entropy = iter([taken.secret, bytes(KEY_BYTES)])
    assert Key.generate(lambda size: next(entropy)) == Key(bytes(KEY_BYTES))
    assert KeyRing.parse(taken.text).keys == (taken,), "existing key files must still load"


async def test_existing_key_with_the_reserved_plaintext_id_can_be_rotated(autojump_clock: MockClock) -> None:
    old, new = Key((75214).to_bytes(KEY_BYTES, "big")), Key(bytes(KEY_BYTES))
    assert old.packed_id == PLAIN.packed_id
    ring = KeyRing([new, old])
    with SimulatedNetwork(seed=1, hosts=["a", "b"]):
        async with (
            open_coordinator("a", bind="10.0.0.1:7946", seeds=(), keys=ring) as a,
            open_coordinator("b", bind="10.0.0.2:7946", seeds=["a:7946"], keys=ring) as b,
        ):
            await a.use_key(old.id)
            await b.use_key(old.id)
            await a.use_key(new.id)
            await trio.sleep(5)
            with pytest.raises(KeyInUse, match="'b'"):
                await a.remove_key(old.id)


def test_key_ring_refuses_the_text_of_a_key():
    with pytest.raises(InvalidValue, match="requires Key objects"):
        KeyRing([Key(bytes(KEY_BYTES)).text])


def test_key_file_whose_line_breaks_became_spaces_keeps_all_keys():
    ring = KeyRing([Key(bytes([1]) * KEY_BYTES), PLAIN, Key(bytes([2]) * KEY_BYTES)])
    assert KeyRing.parse(ring.text.replace("\n", " ")) == ring
