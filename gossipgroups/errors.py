"""The exceptions of this library. Their messages say what was wrong, with which value, and what to do.

Every error that a public call raises on purpose is a `GossipError`. A received datagram can only raise
`BadPacket`, which the node handles itself.
"""

from __future__ import annotations

from reprlib import Repr
from typing import Any

NAMES_SHOWN = 8
"""How many names one message has at most."""
MAX_REPR_LENGTH = 200
"""Maximum length of a value that is quoted in a message."""


class _BoundedRepr(Repr):
    """Extends `reprlib`'s limits to huge integers, binary data and subclasses of containers."""

    def __init__(self) -> None:
        super().__init__()
        self.maxstring = self.maxother = 80
        self.maxlevel = 3

    def repr1(self, x: Any, level: int) -> str:
        if isinstance(x, int) and x.bit_length() > 128:  # repr() raises ValueError beyond 4,300 digits
            return f"<int of {x.bit_length()} bits>"
        if isinstance(x, bytes | bytearray):
            x = x[: self.maxother] + x[max(self.maxother, len(x) - self.maxother) :]
        # reprlib dispatches on the type's name, so it would expand a defaultdict or a named tuple in full.
        if isinstance(x, dict):
            return self.repr_dict(x, level)
        if isinstance(x, list):
            return self.repr_list(x, level)
        if isinstance(x, tuple):
            return self.repr_tuple(x, level)
        return super().repr1(x, level)


def some_of(names: tuple[str, ...]) -> str:
    """Returns the first names, for a message. They are quoted, so that none can add a line to the log."""
    more = len(names) - NAMES_SHOWN
    return ", ".join(map(repr, names[:NAMES_SHOWN])) + (f" and {more} more" if more > 0 else "")


def shortened(value: object) -> str:
    """Returns a value for a message. What is long or deeply nested is cut."""
    text = _BoundedRepr().repr(value)
    return text if len(text) <= MAX_REPR_LENGTH else text[: MAX_REPR_LENGTH - 3] + "..."


def first_exception(error: BaseException) -> BaseException:
    """Return the first leaf of an exception group, or `error` itself if it is not a group."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


class GossipError(Exception):
    """Base of every error that this library raises on purpose."""

    def __reduce__(self) -> tuple[object, ...]:
        # Exceptions are pickled as their class and message, but most classes here are not made of a message.
        return _copy, (type(self), self.args, self.__dict__)


def _copy(kind: type[GossipError], args: tuple[object, ...], attributes: dict[str, object]) -> GossipError:
    error = kind.__new__(kind, *args)
    error.__dict__.update(attributes)
    return error


class GroupAlreadyExists(GossipError):
    """The group to create exists already, as far as this node knows."""

    def __init__(self, group_id: str) -> None:
        super().__init__(f"group {group_id!r} already exists: join it, or create another name")
        self.group_id = group_id


class GroupNotCreated(GossipError):
    """The group does not exist, as far as this node knows."""

    def __init__(self, group_id: str) -> None:
        super().__init__(f"group {group_id!r} does not exist: create it first, or join it with create=True")
        self.group_id = group_id


class GroupNotEmpty(GossipError):
    """The group to delete still has members."""

    def __init__(self, group_id: str, members: int) -> None:
        super().__init__(
            f"group {group_id!r} still has {members} member(s): they must leave before it is deleted"
        )
        self.group_id = group_id
        self.members = members


class MemberAlreadyJoined(GossipError):
    """The member id is in the group already, and its node answers."""

    def __init__(self, group_id: str, member_id: str) -> None:
        super().__init__(
            f"member {member_id!r} is in group {group_id!r} already, held by a live node: "
            "use another member id, or join when it has left"
        )
        self.group_id = group_id
        self.member_id = member_id


class MemberNotJoined(GossipError):
    """The member is not in the group, or another coordinator has joined it under this member id."""

    def __init__(self, group_id: str, member_id: str, *, is_held_by_another: bool = False) -> None:
        super().__init__(
            f"member {member_id!r} of group {group_id!r} is that of another coordinator, which has joined "
            "under the same member id: give each a member id of its own"
            if is_held_by_another
            else f"member {member_id!r} is not in group {group_id!r}: join it first"
        )
        self.group_id = group_id
        self.member_id = member_id


class WatchCallbackNotFound(GossipError):
    """The callback to unwatch does not watch this group."""

    def __init__(self, group_id: str, callback: object) -> None:
        name = getattr(callback, "__qualname__", None) or shortened(callback)
        super().__init__(
            f"callback {name} does not watch group {group_id!r}: pass the object given to watch_*"
        )
        self.group_id = group_id
        self.callback = callback

    def __reduce__(self) -> tuple[object, ...]:
        # Another process has no use for the callback, and most callbacks cannot be pickled.
        return _copy, (type(self), self.args, self.__dict__ | {"callback": None})


class SeedsUnreachable(GossipError):
    """No seed has answered in time, and this coordinator is not one of the seeds."""

    def __init__(self, seeds: tuple[str, ...], seconds: float, bound: str = "") -> None:
        super().__init__(
            f"no answer within {seconds:g} s from any seed of {', '.join(seeds)}: check that one of them "
            "runs, that cluster name and keys are the same there, and that UDP passes; seeds=() starts alone"
            + (f"; bound to {bound}, which reaches only this machine: bind='0.0.0.0:0'" if bound else "")
        )
        self.seeds = seeds
        self.seconds = seconds


class LimitExceeded(GossipError):
    """A name, capabilities, or the number of something would be over its limit. Nothing was sent."""

    def __init__(
        self, what: str, size: int, limit: int, unit: str = "bytes", advice: str = "use a smaller one"
    ) -> None:
        super().__init__(f"{what} has {size} {unit}, the limit is {limit}: {advice}")
        self.what = what
        self.size = size
        self.limit = limit


class InvalidValue(GossipError, ValueError):
    """An argument cannot be used."""


class UnknownKey(GossipError):
    """No key of this id is in the ring."""

    def __init__(self, key_id: str, held: tuple[str, ...]) -> None:
        super().__init__(f"no key {key_id!r} is held here, only {', '.join(held) or 'none'}: add it first")
        self.key_id = key_id
        self.held = held


class KeyInUse(GossipError):
    """The key to remove still encrypts datagrams of live `nodes`, or of this node if `nodes` is empty."""

    def __init__(self, key_id: str, nodes: tuple[str, ...]) -> None:
        what = f"what live node(s) {some_of(nodes)} send: let them" if nodes else "what is sent:"
        super().__init__(f"key {key_id!r} still seals {what} use another key first")
        self.key_id = key_id
        self.nodes = nodes


class KeyNotHeld(GossipError):
    """The key to encrypt with is missing on live `nodes`. They could not read the datagrams."""

    def __init__(self, key_id: str, nodes: tuple[str, ...]) -> None:
        super().__init__(
            f"key {key_id!r} is not held by live node(s) {some_of(nodes)}: add it there first, or they "
            "are cut off"
        )
        self.key_id = key_id
        self.nodes = nodes


class CoordinatorClosed(GossipError):
    """The coordinator is not running: it was not started, has stopped, or was started before a fork."""


class BadPacket(Exception):
    """A datagram cannot be processed. `reason` is the key under which `stats()["refused"]` counts it."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason
