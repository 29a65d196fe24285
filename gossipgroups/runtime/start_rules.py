"""Sans-I/O rules for when a start waits, opens the coordinator, or fails. `joining.py` carries them out.

A coordinator *needs a seed* if it has seeds and is not one of them. Otherwise it may be the cluster's first
node, and its peers are *optional*. It opens as soon as the node has joined (`protocol/joining`). If the node
does not join, the start ends as follows:

- Optional peers are silent. It opens after `DISCOVERY_GRACE`, or at once if no address is left to try. A
  seed that is still being resolved, or has sent only a cookie, extends that wait to `join_timeout`.
- At `join_timeout`, only constant changes keep the node from joining (`StartStatus.has_state`). It opens.
- At `join_timeout`, it needs a seed and no transfer has begun, or a peer answers under a key that the node
  lacks. It fails.
- At `join_timeout`, a transfer of the state has begun. It opens if the transfer ends within `DOWNLOAD_GRACE`,
  or with part of the state if the peers are optional and all fall silent. Otherwise it fails.

With `start_alone`, the coordinator opens at `join_timeout` instead of failing. Otherwise, with seeds and
`on_ready` (`Policy.waits_for_seeds`), it keeps waiting.

A start passes through these stages:

    PEERS -> LAST_LOOKUPS -+------------------------+-> [DOWNLOAD] -> Open or Fail
                           +-> SEED <-> OTHER_PEERS +

An open coordinator may not have met the running workers yet. Only its jobs wait for that
(`protocol/quorum/founding.py`).
"""

from dataclasses import dataclass, replace
from enum import Enum, auto
from math import inf

from gossipgroups.protocol.joining.status import StartStatus

DISCOVERY_GRACE = 1.0
"""How long to wait for optional peers: other local coordinators, or other seeds if this node is a seed."""
DOWNLOAD_GRACE = 6.0
"""Seconds for which a state transfer may outlast `join_timeout`. Must be below `START_MARGIN`."""
DOWNLOAD_SILENCE = 2.0
"""Seconds without an accepted datagram after which such a transfer is abandoned."""


@dataclass(frozen=True, slots=True)
class Policy:
    """The settings that bear on a start."""

    join_timeout: float
    has_seeds: bool
    start_alone: bool
    waits_for_seeds: bool
    """Whether the start waits for a seed indefinitely."""

    def needs_seed(self, status: StartStatus) -> bool:
        """Return whether the node relies on another. A seed, or a node without seeds, may be the first."""
        return self.is_locked_out(status) or (self.has_seeds and not status.is_seed)

    def is_locked_out(self, status: StartStatus) -> bool:
        """Return whether a cluster answers under a key that the node lacks, and it may not form a second."""
        return bool(status.missing_key) and not self.start_alone


class Stage(Enum):
    """What a start waits for."""

    PEERS = auto()
    """The join, while the seeds' names are polled."""
    LAST_LOOKUPS = auto()
    """The end of that polling."""
    SEED = auto()
    """The state from a seed, or a lookup that makes this node a seed. There is no limit."""
    OTHER_PEERS = auto()
    """The join, once the wait for a seed has ended."""
    DOWNLOAD = auto()
    """The end of a transfer that has outlasted `join_timeout`."""


class Cause(Enum):
    """Why a start fails."""

    NO_ANSWER = auto()
    MISSING_KEY = auto()
    LARGE_DATAGRAMS_LOST = auto()
    SLOW_DOWNLOAD = auto()
    STALLED_DOWNLOAD = auto()


@dataclass(frozen=True, slots=True)
class Wait:
    """Decide again after the node's next turn, or at `until`. This is all that a start remembers."""

    stage: Stage
    limit: float = inf
    """When the stage ends, whatever the peers do."""
    patience: float | None = None
    """When the stage ends if the peers stay silent, or `None` while an answer is expected."""
    needs_seed: bool = False
    """Whether the start depended on a seed when its wait for peers ended."""
    accepted_datagrams: int = 0
    """Their number when `patience` was last renewed in a download."""
    download_began: tuple[float, StartStatus] = (-inf, StartStatus())
    """The time and the status at the beginning of `Stage.DOWNLOAD`, from which its rate is measured."""

    @property
    def until(self) -> float:
        """The time of the next decision if no turn comes first."""
        if self.patience is None:
            return self.limit
        # Even a start that has spent its `join_timeout` on lookups gives optional peers their grace.
        return min(self.patience, self.limit) if self.stage is Stage.DOWNLOAD else self.patience


@dataclass(frozen=True, slots=True)
class Open:
    """Open the coordinator, unless there is an obstacle (`start_pause.py`)."""

    needs_seed: bool = False
    """Whether the coordinator starts alone if no seed has answered by then."""


@dataclass(frozen=True, slots=True)
class Fail:
    """Fail the start."""

    cause: Cause
    bytes_per_second: float = 0.0
    """The rate of a slow download."""


Decision = Wait | Open | Fail


def begin(policy: Policy, now: float, join_by: float) -> Wait:
    """Return the first wait of a start whose deadline is `join_by`."""
    return Wait(Stage.PEERS, join_by, patience=now + min(DISCOVERY_GRACE, policy.join_timeout))


def decide(
    status: StartStatus, policy: Policy, now: float, wait: Wait, *, is_resolving: bool = False
) -> Decision:
    """Return what follows `wait`. `is_resolving` is whether a seed's first lookup has no result yet.

    If the result is a wait in another stage, the caller enters that stage and decides again at once.
    """
    match wait.stage:
        case Stage.PEERS | Stage.OTHER_PEERS:
            further = _wait_for_peers(status, policy, now, wait, is_resolving=is_resolving)
            return further or _after_peers(status, policy, now, wait.stage)
        case Stage.LAST_LOOKUPS:
            return _after_lookups(status, policy, now, needs_seed=wait.needs_seed)
        case Stage.SEED:
            if policy.needs_seed(status) and not status.has_state:
                return wait
            return replace(begin(policy, now, now + policy.join_timeout), stage=Stage.OTHER_PEERS)
        case Stage.DOWNLOAD:
            return _follow_download(status, policy, now, wait)


def _wait_for_peers(
    status: StartStatus, policy: Policy, now: float, wait: Wait, *, is_resolving: bool
) -> Wait | None:
    """Return the rest of a wait for the join, if any. It is brief if no peer is expected."""
    if status.has_joined:
        return None
    # A seed that is still being resolved may lead to a running cluster. So does one that has sent only a
    # cookie, whose ack may be held by its `ChangeGate`, or queued behind the state on a slow link.
    is_expecting = status.has_reply or is_resolving or policy.needs_seed(status)
    if is_expecting:
        wait = replace(wait, patience=None)
    elif status.is_alone:
        return None
    elif wait.patience is None:  # the lookup that made this node a seed may have found others too
        wait = replace(wait, patience=min(now + DISCOVERY_GRACE, wait.limit))
    return wait if now < wait.until else None


def _after_peers(status: StartStatus, policy: Policy, now: float, stage: Stage) -> Decision:
    if stage is Stage.PEERS:
        # Recorded now, because a last lookup can drop this node from its seeds.
        return Wait(Stage.LAST_LOOKUPS, needs_seed=policy.needs_seed(status))
    # The lookup that made this node a seed may have found peers whose key it lacks.
    if policy.is_locked_out(status) and not status.has_state:
        return Wait(Stage.SEED)
    return _download_or_end(status, policy, now, needs_seed=False)


def _after_lookups(status: StartStatus, policy: Policy, now: float, *, needs_seed: bool) -> Decision:
    if needs_seed and policy.waits_for_seeds:
        return Wait(Stage.SEED)
    if policy.is_locked_out(status) and not status.has_state:
        return Fail(Cause.MISSING_KEY)
    return _download_or_end(status, policy, now, needs_seed=needs_seed)


def _download_or_end(status: StartStatus, policy: Policy, now: float, *, needs_seed: bool) -> Decision:
    if status.is_downloading and not policy.start_alone:
        limit = inf if policy.waits_for_seeds else now + DOWNLOAD_GRACE
        return Wait(Stage.DOWNLOAD, limit, needs_seed=needs_seed, download_began=(now, status))
    return _end(status, policy, needs_seed=needs_seed)


def _follow_download(status: StartStatus, policy: Policy, now: float, wait: Wait) -> Decision:
    if status.has_state:
        return _end(status, policy, needs_seed=wait.needs_seed)
    if status.accepted_datagrams > wait.accepted_datagrams:
        wait = replace(wait, patience=now + DOWNLOAD_SILENCE, accepted_datagrams=status.accepted_datagrams)
    if now < wait.until:
        return wait

    hears_peers = now >= wait.limit
    if not hears_peers and not wait.needs_seed:
        return Open()  # the optional peers have fallen silent
    if status.loses_large_datagrams:
        return Fail(Cause.LARGE_DATAGRAMS_LOST)
    began_at, before = wait.download_began
    if hears_peers and status.records > before.records:
        return Fail(Cause.SLOW_DOWNLOAD, (status.received_bytes - before.received_bytes) / (now - began_at))
    return Fail(Cause.STALLED_DOWNLOAD)


def _end(status: StartStatus, policy: Policy, *, needs_seed: bool) -> Open | Fail:
    if needs_seed and not status.has_ack and not policy.start_alone:
        return Fail(Cause.NO_ANSWER)
    return Open(needs_seed)
