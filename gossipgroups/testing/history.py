"""What happened in a simulated run. Times are virtual seconds since the programs were first started."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal, NamedTuple

Status = Literal["started", "stopping", "exited", "crashed", "paused", "busy", "resumed"]
JobKind = Literal["shards", "keys", "ticks"]
"""What a job's function is called for. A single job has one shard."""
Part = int | str
"""The number of a shard, or a named key."""


class JobName(NamedTuple):
    """Identifies a job. `shards` is the shard count, or `None` for a single job."""

    group: str
    key: str
    shards: int | None

    def __str__(self) -> str:
        return f"job {self.key!r} of {self.group!r}" if self.key else f"job of {self.group!r}"


@dataclass(frozen=True, slots=True)
class Fault:
    """A step was applied. `action` is the step, or `None` when all faults are cleared."""

    time: float
    text: str
    action: object = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class Note:
    """A remark by the test or, with `host`, a warning or a failed connection there."""

    time: float
    text: str
    host: str | None = None


@dataclass(frozen=True, slots=True)
class AskFailure(Note):
    """A call of `ask` or `ask_owner` on `host` raised, or a member that it asked returned no value."""

    group: str = ""
    outcome: str = ""
    """One of the outcomes of `Replies.failed` and `AskFailed`, or the name of another exception."""


@dataclass(frozen=True, slots=True)
class ProcessChange:
    """A host's program changed its status. An exit or a crash also empties the host's views."""

    time: float
    host: str
    change: Status


@dataclass(frozen=True, slots=True)
class ViewChange:
    """The coordinator `observer` reported a join or a leave. `change` is "joined", or the leave's reason."""

    time: float
    host: str
    observer: str
    group: str
    member: str
    change: str
    converged: bool


@dataclass(frozen=True, slots=True)
class JobOffered:
    """A program made the first call for a job, which may never run."""

    time: float
    job: JobName
    kind: JobKind


@dataclass(frozen=True, slots=True)
class KeyListChange:
    """The `KeySet` on `host` was the first to gain or lose these keys."""

    time: float
    host: str
    job: JobName
    added: Sequence[str]
    removed: Sequence[str]


@dataclass(frozen=True, slots=True)
class TickDue:
    """The wall clocks reached a tick of a periodic job. Of those in a jump, only the last has an entry."""

    time: float
    job: JobName
    tick: datetime


@dataclass(frozen=True, slots=True)
class ClockJump:
    """The wall clocks of the callers of periodic jobs have jumped since the previous entry."""

    time: float
    wall_time: datetime
    """What they show at `time`."""

    def __str__(self) -> str:
        return f"the wall clocks have jumped, and show {self.wall_time.isoformat(' ', 'milliseconds')}"


@dataclass(frozen=True, slots=True)
class JobChange:
    """A job's function was called, was cancelled, or ended. `shard` is 0 for a single job.

    The `reason` for cancelling is "revoked", "lease expired", "call ended" or "key removed". The reason for
    an end is "returned", "cancelled", "crashed", "exited", or "raised" followed by the exception.
    """

    time: float
    host: str
    job: JobName
    shard: int
    change: Literal["started", "cancelling", "ended"]
    reason: str = ""
    key: str | None = None
    """The named key that the function was called for."""
    tick: datetime | None = None
    """The tick that the function of a periodic job was called for."""

    @property
    def part(self) -> Part:
        """The key or else the shard."""
        return self.shard if self.key is None else self.key

    @property
    def kind(self) -> JobKind:
        """What the function was called for."""
        if self.tick is not None:
            return "ticks"
        return "shards" if self.key is None else "keys"


@dataclass(frozen=True, slots=True)
class Failure:
    """An exception of a program or a callback or, without `host`, of a check or a step."""

    time: float
    host: str | None
    text: str


Entry = (
    Fault
    | Note
    | ProcessChange
    | ViewChange
    | JobOffered
    | KeyListChange
    | TickDue
    | ClockJump
    | JobChange
    | Failure
)


@dataclass(frozen=True, slots=True)
class HostState:
    """A host at the end of a history. `status` is `None` if its program was never started."""

    status: Status | None = None
    views: Mapping[tuple[str, str], frozenset[str]] = field(default_factory=dict)
    """The reported members, by observer and group."""
    runs: Sequence[JobChange] = ()
    """The latest change of each run that has not ended."""


@dataclass(frozen=True, slots=True, repr=False)
class History:
    """The entries of a run, in order."""

    hosts: tuple[str, ...]
    entries: Sequence[Entry]
    origin: float
    """The time of the first step, from which printed times count."""
    end: float
    dropped: int
    """The number of old entries that were discarded to bound memory."""
    members: Mapping[str, str]
    """The host of each member id."""
    states: Mapping[str, HostState]

    def __repr__(self) -> str:
        return f"<History of {len(self.entries)} entries on {len(self.hosts)} hosts>"
