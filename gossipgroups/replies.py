"""The result of `ask`, and the target of `ask_owner`."""

from dataclasses import dataclass, field
from types import GenericAlias
from typing import TYPE_CHECKING, Any

from gossipgroups.errors import Failure


@dataclass(frozen=True, slots=True)
class Replies:
    """The outcome of a call of `ask`. Each recipient's member id is a key of either `values` or `failed`."""

    values: dict[str, Any]
    """What each handler returned."""
    failed: dict[str, Failure]
    """Why there is no value. The handler has run ("error"), will not run ("no handler", "busy",
    "unsupported"), or may have run or still run ("gone", "timeout").
    """
    details: dict[str, str] = field(default_factory=dict, compare=False)
    """Text for people about some failures: an exception's type, a reply's size, silence or a missing key."""


@dataclass(frozen=True, slots=True)
class Target[State = Any, ShardKey = Any]:
    """The shard or single job that a request of `ask_owner` is for. It runs on this member.

    A handler may declare the types of `state` and `shard_key`, as in `Target[Cart, str]`. Both default to
    `Any`.
    """

    key: str
    """The job key, which tells the jobs of a group apart."""
    shard: int
    """The shard's number, or 0 for a single job."""
    shard_key: ShardKey
    """The asker's `shard_key`, or `None` if it passed none. With named keys, this is the matching entry of
    the owner's `KeySet`: if the set holds the integer 17 and the asker passes "17", the handler gets the
    integer. Without a `KeySet`, a UUID arrives as text.
    """
    fencing_token: int
    """The token of the current run of the shard or named key."""

    if not TYPE_CHECKING:
        __class_getitem__ = classmethod(GenericAlias)  # accepts a subscript without the second type

    @property
    def state(self) -> State:
        """What the current run has passed to `share_state`. The handler must have `needs_state`."""
        raise AttributeError(
            "cannot read 'target.state' in this handler; pass needs_state=True to answer_owner"
        )

    def with_state(self, state: State) -> Target[State, ShardKey]:
        """Return a copy that has this `state`, as for a unit test of a handler."""
        return _TargetWithState(self.key, self.shard, self.shard_key, self.fencing_token, state)


@dataclass(frozen=True, slots=True)
class _TargetWithState[State, ShardKey](Target[State, ShardKey]):
    """The target of a handler that has waited for the state. Others must not depend on its timing."""

    _state: State = field(repr=False, compare=False)

    @property
    def state(self) -> State:
        return self._state
