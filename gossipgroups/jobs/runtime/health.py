"""Reads what has become of one job's runs on this node, for its report and for the rules about named keys."""

from collections.abc import Mapping
from itertools import chain
from math import inf

from gossipgroups.jobs.rules.failures import MIN_TRIAL
from gossipgroups.jobs.rules.key_health import FILL_TIME, Blame, Dispute, Peers, is_healthy
from gossipgroups.jobs.rules.record import ALL_SHARDS, Shards, bitmap_of
from gossipgroups.jobs.rules.report import Report
from gossipgroups.jobs.runtime.calls import Grant, KeyList, KeyStates
from gossipgroups.protocol.ids import decode_name


class Health:
    """The state of the runs in one job's shards."""

    def __init__(self) -> None:
        self.report = Report()
        """It lacks the latest exception."""
        self.deadline = inf
        self.blame = Blame()
        self._dispute = Dispute()
        self._cleared: Shards = ALL_SHARDS
        self._fill_by = inf
        self.must_yield = False
        """Whether it has long had no list of keys, and a peer could run those of its shards."""

    def is_cleared(self, running: Shards) -> bool:
        """Return whether the named keys of these shards let the node become ready."""
        return not running & ~self._cleared

    def step(
        self,
        grants: Mapping[int, Grant],
        keys: KeyList | None,
        peers: Peers,
        now: float,
        *,
        needs_state: bool,
    ) -> None:
        """Update all attributes, given the grants of the call that runs the shards."""
        is_unfilled = keys is not None and not keys.is_filled
        self._fill_by = min(self._fill_by, now + FILL_TIME) if is_unfilled else inf
        self.must_yield = now >= self._fill_by and any(is_healthy(*peer) for peer in peers)
        if keys is None:
            returned = (shard for shard, grant in grants.items() if grant.progress.has_returned)
            self.report, self._cleared, self.deadline = Report(ended=bitmap_of(returned)), ALL_SHARDS, inf
            return
        self._dispute.step(keys.digest, peers, now)
        self.deadline = min(self._dispute.deadline, self._fill_by if now < self._fill_by else inf)
        started = {shard: states for shard, grant in grants.items() if (states := grant.progress.key_states)}
        occupied = {shard: states for shard, states in started.items() if states.listed}
        self.report = _count_keys(occupied)._replace(
            listed_keys=keys.size, list_digest=keys.digest, is_list_disputed=self._dispute.is_active
        )
        working = self._find_working(occupied, inf if needs_state else MIN_TRIAL, now)
        self.blame.step(self.report, working, peers, now)
        self._cleared = bitmap_of(started) if self.blame.is_cleared(bitmap_of(occupied), working) else 0

    def _find_working(self, occupied: Mapping[int, KeyStates], trial: float, now: float) -> Shards:
        """Return the shards with a key that has loaded or returned, or has run for `trial` seconds."""
        working = 0
        for shard, states in occupied.items():
            if len(states.listed) > len(states.failing):
                if states.has_loaded_key or now >= states.started_at + trial:
                    working |= 1 << shard
                else:
                    self.deadline = min(self.deadline, states.started_at + trial)
        return working


def _count_keys(occupied: Mapping[int, KeyStates]) -> Report:
    failing = {shard: states.failing for shard, states in occupied.items() if states.failing}
    ended = {shard: states.ended for shard, states in occupied.items() if states.ended}
    failing_keys, ended_keys = sum(map(len, failing.values())), sum(map(len, ended.values()))
    listed_keys = sum(len(states.listed) for states in occupied.values())
    examples = next(chain(failing.values(), ended.values()), set[bytes]())
    example = min(examples.copy(), default=b"")  # other threads change the set
    return Report(
        ended=bitmap_of(shard for shard, names in ended.items() if len(names) >= len(occupied[shard].listed)),
        failing=bitmap_of(failing),
        running_keys=max(0, listed_keys - failing_keys - ended_keys),
        failing_keys=failing_keys,
        ended_keys=ended_keys,
        example_key=decode_name(example),
    )


def describe_key(grant: Grant | None, name: bytes, now: float) -> dict[str, object]:
    """Return the state of a named key, given the grant of its shard. Times are in seconds from now."""
    states = None if grant is None or grant.is_ending else grant.progress.key_states
    if states is None:
        return {"state": "moving"}
    if name not in states.listed:
        return {"state": "not listed"}
    state = "failing" if name in states.failing else "ended" if name in states.ended else "running"
    if (failure := states.failures.get(name)) is None:
        return {"state": state}
    wait = max(0.0, failure.retry_at - now) if state == "failing" else None
    return {
        "state": state,
        "error": failure.text.encode(errors="backslashreplace").decode(),
        "error_seconds": now - failure.raised_at,
        "retry_seconds": wait,
    }
