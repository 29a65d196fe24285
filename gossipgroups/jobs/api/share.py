"""The application's control over its running calls for shards or keys."""

from collections.abc import Callable

from gossipgroups.api.arguments import check_integer
from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.jobs.rules.job import MAX_SHARDS, MAX_WEIGHT, DrainTimes, Terms
from gossipgroups.jobs.runtime.calls import Offer
from gossipgroups.settings.parsing import parse_duration, parse_timeout

MOVE_TIME = 300.0
"""Seconds from the end of a drain's `wait` to its default deadline."""


class Share:
    """Controls this member's part in a sharded job, as in a rollout of shards that load slowly.

    Pass it as `share=` to `run_shards`, `run_keys`, `start_shards` or `start_keys`; these are then its
    *calls*. To deploy a single job with a `Share`, make the job the only shard. Nothing here blocks, so any
    thread or signal handler may use it. The guide is docs/jobs.md#deploying-shards-that-load-slowly.

    Args:
        needs_state: Whether a shard counts as *loading* until it calls `share_state` or returns. With named
            keys, a shard is loading until each key that it started with has called `share_state` or ended.
        max_moves: A member gives up a loaded shard only while fewer than this many shards are moving or
            loading in the whole job. Members that drain get their turn first. A takeover never waits, nor
            does a shard that has no named keys.
        warn_after: The seconds after which a slow load is logged, as is a long wait for another member's
            cleanup.
        drain_wait: Makes SIGTERM call `drain`, with this `wait`, before it cancels the other jobs.
        drain_deadline: Likewise, with this `deadline`. With neither, SIGTERM cancels all shards at once. Both
            apply only if the library handles the signal; see docs/process.md#signals.
    """

    def __init__(
        self,
        *,
        needs_state: bool = False,
        max_moves: int | None = None,
        warn_after: float | str = 60,
        drain_wait: float | str | None = None,
        drain_deadline: float | str | None = None,
    ) -> None:
        if type(needs_state) is not bool:
            raise InvalidValue(f"'needs_state' must be True or False, got {shortened(needs_state)}")
        max_moves = check_integer("max_moves", max_moves, 1, MAX_SHARDS)
        self._terms = Terms(needs_state, max_moves, parse_timeout(warn_after, "'warn_after'"))
        self._at_stop: DrainTimes | None = None
        if drain_wait is not None or drain_deadline is not None:
            self._at_stop = _parse_drain(0 if drain_wait is None else drain_wait, drain_deadline, "drain_")
        self._calls: dict[Offer, Callable[[], object]] = {}
        """The open calls, each with a function that makes the gossip loop read the terms."""

    def __repr__(self) -> str:
        state = "draining" if self._terms.drain is not None else "ready" if self.is_ready else "not ready"
        return f"<Share of {len(self._calls)} call(s), {state}>"

    @property
    def is_ready(self) -> bool:
        """Whether a rollout may continue past this member: the `Share` has calls, and all are ready.

        A call becomes ready when it has loaded all the shards that are assigned to this member. It also
        becomes ready if it has nothing to load: either it is assigned no shards, or it must wait for other
        members to start or stop, as with `min_members` or silent seeds. A call may stay unready while its
        member is on probation, or after the job has raised there. Once a call is ready, it stays ready until
        it drains or ends. For corner cases, see docs/internals/jobs.md#readiness.
        """
        offers = list(self._calls)
        return bool(offers) and self._terms.drain is None and all(offer.is_ready for offer in offers)

    def set_weight(self, weight: int | None) -> None:
        """Override the `weight` of the calls, or stop doing so with `None`. Only the difference moves."""
        self._terms.weight = check_integer("weight", weight, 1, MAX_WEIGHT)
        self._notify()

    def drain(self, wait: float | str = 0, *, deadline: float | str | None = None) -> None:
        """Hand all of this member's shards over, after which the calls return `None`.

        1. The member stops accepting shards, but keeps running those that it has.
        2. It waits for a replacement, but for at most `wait` seconds. If several members drain together, they
           all wait until there is a replacement for each of them.
        3. It hands its shards over, within the limit of `max_moves`.
        4. If any shards remain `deadline` seconds after this call, it cancels them all. The default
           `deadline` is `wait` + 300.
        5. When the cleanup has ended, the calls return.

        A replacement is a caller that becomes available after the drain has begun: a new one, one that was
        still on probation, or one that recovers from being suspected or unresponsive. Recovering from an
        exception does not make a caller a replacement. A replacement still counts after its shards have
        raised, unless it passes `retry=False`.

        This method does not wait. Another call can shorten a drain, but nothing extends or undoes it.
        Cancelling a job call or stopping the coordinator cancels all shards at once, so wait for the calls to
        return first.
        """
        self._terms.drain = _parse_drain(wait, deadline).earliest(self._terms.drain)
        self._notify()

    def _is_loading(self, offer: Offer) -> bool:
        return not offer.is_ready and self._terms.drain is None

    def _notify(self) -> None:
        for notify in list(self._calls.values()):
            notify()


def _parse_drain(wait: float | str, deadline: float | str | None, prefix: str = "") -> DrainTimes:
    wait = parse_duration(wait, f"'{prefix}wait'")
    if deadline is None:
        return DrainTimes(wait, wait + MOVE_TIME)
    return DrainTimes(wait, parse_duration(deadline, f"'{prefix}deadline'"))
