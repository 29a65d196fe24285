"""The application's control over its running calls for shards or keys."""

from __future__ import annotations

from collections.abc import Callable

from gossipgroups.api.arguments import check_integer
from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.jobs.rules.job import MAX_SHARDS, MAX_WEIGHT, DrainTimes, Terms
from gossipgroups.jobs.runtime.calls import Offer
from gossipgroups.parsing import parse_duration, parse_timeout

MOVE_TIME = 300.0
"""Seconds from the end of a drain's `wait` to its default deadline."""


class Share:
    """Controls this member's share of a sharded job. Pass it as `share=`.

    With `needs_state`, a shard or key is loading until it calls `share_state` or returns, and a load that
    takes `warn_after` seconds is logged. With `max_moves`, a shard is given up only while fewer than that
    many are loading or moving in the whole job. This never delays a takeover.

    Nothing here blocks, so any thread or signal handler may use it. Bad arguments raise `InvalidValue`.
    """

    def __init__(
        self, *, needs_state: bool = False, max_moves: int | None = None, warn_after: float | str = 60
    ) -> None:
        if type(needs_state) is not bool:
            raise InvalidValue(f"'needs_state' must be True or False, got {shortened(needs_state)}")
        max_moves = check_integer("max_moves", max_moves, 1, MAX_SHARDS)
        self._terms = Terms(needs_state, max_moves, parse_timeout(warn_after, "'warn_after'"))
        self._calls: dict[Offer, Callable[[], object]] = {}
        """The open calls, each with a function that makes the gossip loop read the terms."""

    def __repr__(self) -> str:
        state = "draining" if self._terms.drain is not None else "ready" if self.is_ready else "not ready"
        return f"<Share of {len(self._calls)} call(s), {state}>"

    @property
    def is_ready(self) -> bool:
        """Whether every call has loaded its first shards, or waits only for other members to start or stop.

        A call stays ready until it drains or ends. Without a call, this is false.
        """
        offers = list(self._calls)
        return bool(offers) and self._terms.drain is None and all(offer.is_ready for offer in offers)

    def set_weight(self, weight: int | None) -> None:
        """Override the call's `weight`, or stop doing so with `None`. Only the difference moves."""
        self._terms.weight = check_integer("weight", weight, 1, MAX_WEIGHT)
        self._notify()

    def drain(self, wait: float | str = 0, *, deadline: float | str | None = None) -> None:
        """Accept no more shards and hand all over, after which the calls return `None`.

        The shards keep running until a new caller has replaced this one, but for at most `wait` seconds. They
        then move within `max_moves`. Those that remain `deadline` seconds from now (by default, `wait` + 300)
        are all cancelled. Another call can shorten a drain, but nothing extends or undoes it.
        """
        wait = parse_duration(wait, "'wait'")
        deadline = wait + MOVE_TIME if deadline is None else parse_duration(deadline, "'deadline'")
        self._terms.drain = DrainTimes(wait, deadline).earliest(self._terms.drain)
        self._notify()

    def _notify(self) -> None:
        for notify in list(self._calls.values()):
            notify()
