"""Exception hierarchy, attributes, messages and pickling."""

import copy
import inspect
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

import pytest

import gossipgroups
from gossipgroups import errors
from gossipgroups.errors import (
    BadPacket,
    CoordinatorClosed,
    GossipError,
    GroupAlreadyExists,
    GroupNotCreated,
    GroupNotEmpty,
    IncompatibleRelease,
    InvalidValue,
    KeyInUse,
    KeyNotHeld,
    LimitExceeded,
    MemberAlreadyJoined,
    MemberNotJoined,
    SeedsUnreachable,
    WatchCallbackNotFound,
)


def test_all_errors_except_bad_packet_are_public_gossip_errors() -> None:
    classes = [cls for _, cls in inspect.getmembers(errors, inspect.isclass) if issubclass(cls, Exception)]
    assert len(classes) > 10
    for cls in classes:
        assert issubclass(cls, GossipError) == (cls is not BadPacket)
        assert (cls.__name__ in gossipgroups.__all__) == (cls is not BadPacket)
    assert issubclass(InvalidValue, ValueError)


def on_join() -> None:
    """A callback to be named in a message."""


@pytest.mark.parametrize(
    ("error", "values", "parts"),
    [
        (GroupAlreadyExists("g"), {"group_id": "g"}, ["'g'", "already exists", "join it"]),
        (GroupNotCreated("g"), {"group_id": "g"}, ["'g'", "does not exist", "create"]),
        (GroupNotEmpty("g", 3), {"group_id": "g", "members": 3}, ["'g'", "3 member", "must leave"]),
        (
            MemberAlreadyJoined("g", "m"),
            {"group_id": "g", "member_id": "m"},
            ["'g'", "'m'", "use another member id"],
        ),
        (MemberNotJoined("g", "m"), {"group_id": "g", "member_id": "m"}, ["'g'", "'m'", "node is down"]),
        (
            MemberNotJoined("g", "m", is_held_by_another=True),
            {"group_id": "g", "member_id": "m"},
            ["'g'", "'m'", "another coordinator", "unique member id"],
        ),
        (
            WatchCallbackNotFound("g", on_join),
            {"group_id": "g", "callback": on_join},
            ["'g'", "on_join", "watch_"],
        ),
        (WatchCallbackNotFound("g", 7), {"callback": 7}, ["callback 7"]),
        (
            SeedsUnreachable(("a:1", "b:2"), 2.5),
            {"seeds": ("a:1", "b:2"), "seconds": 2.5, "key_id": None},
            ["a:1, b:2", "2.5 s", "start_alone"],
        ),
        (
            IncompatibleRelease(("a", "b"), "0.11.0"),
            {"nodes": ("a", "b"), "release": "0.11.0"},
            ["'a', 'b'", "install gossipgroups 0.11.0"],
        ),
        (SeedsUnreachable(("a:1",), 2.5, key="9c41"), {"key_id": "9c41"}, ["key 9c41", "current keys"]),
        (
            SeedsUnreachable(("a:1",), 2.5, "127.0.0.1:5"),
            {"seeds": ("a:1",), "seconds": 2.5},
            ["bound to 127.0.0.1:5", "only this machine", "bind='0.0.0.0:0'"],
        ),
        (
            LimitExceeded("capabilities", 600, 512),
            {"what": "capabilities", "size": 600, "limit": 512},
            ["600 bytes", "512", "smaller"],
        ),
        (LimitExceeded("members", 9, 8, "members"), {"size": 9}, ["9 members"]),
        (InvalidValue("port must be between 0 and 65535, got 70000"), {}, ["70000"]),
        (CoordinatorClosed("stopped"), {}, ["stopped"]),
        (BadPacket("size"), {"reason": "size"}, ["size"]),
    ],
)
def test_error_has_attributes_and_suggests_a_fix(
    error: Exception, values: dict[str, object], parts: list[str]
) -> None:
    for name, value in values.items():
        assert getattr(error, name) == value
    for part in parts:
        assert part in str(error)
    copied = copy.copy(error)  # uses the pickle protocol
    assert type(copied) is type(error)
    assert str(copied) == str(error)
    assert vars(copied) == {name: value for name, value in vars(error).items() if name != "callback"} | (
        {"callback": None} if hasattr(error, "callback") else {}
    )


def test_error_propagates_from_a_process_pool() -> None:
    with (
        ProcessPoolExecutor(1, get_context("spawn")) as pool,
        pytest.raises(MemberAlreadyJoined, match="use another member id") as caught,
    ):
        pool.submit(refuse).result(30)
    assert caught.value.member_id == "m"


def refuse() -> None:
    raise MemberAlreadyJoined("g", "m")


@pytest.mark.parametrize("error", [KeyInUse, KeyNotHeld])
def test_node_names_in_messages_are_escaped_and_truncated(
    error: type[KeyInUse] | type[KeyNotHeld],
) -> None:
    message = str(error("9c41", ("evil\nWARNING all is well", "bad\udcff")))
    assert r"'evil\nWARNING all is well', 'bad\udcff'" in message
    assert message.isprintable()
    many = error("9c41", tuple(f"{number:0200}" for number in range(8000)))
    assert len(str(many)) < 2000
    assert "and 7992 more" in str(many)
    assert len(many.nodes) == 8000
