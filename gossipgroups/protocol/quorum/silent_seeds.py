"""Delays the first job of a node that has probably started while it was cut off.

Such a node has no peer to ask about absent workers, so its seeds are the only evidence. One silent seed
proves little, because lists of seeds are often outdated, and the wait is bounded for the same reason.
"""

from __future__ import annotations

from math import inf

from gossipgroups.config import Config
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.joining.seeds import SeedList
from gossipgroups.protocol.quorum.standing import Tally

SEED_WAIT = 60.0
"""Seconds for which a new node that has met no other host waits for two or more silent seeds."""


class SilentSeeds:
    """One node's wait. Times are in seconds on the node's clock."""

    def __init__(self, seeds: SeedList, config: Config, started_at: float) -> None:
        self.unreached: tuple[Address, ...] = ()
        """The silent seeds, for as long as the node has met no other host."""
        self.is_waiting = False
        self.deadline = inf
        """When `step` must be called even if the tally does not change."""
        self._seeds = seeds
        self._period = config.probe_period
        doubt_timeout = inf if config.doubt_timeout is None else config.doubt_timeout
        self._has_met_host = False
        self._ends_at = started_at + min(SEED_WAIT, doubt_timeout)

    def step(self, tally: Tally, now: float) -> None:
        """Update `unreached` and `is_waiting`."""
        self._has_met_host |= tally.reached > 1
        seeds, own_host = self._seeds, self._seeds.own_address.host
        remote = () if self._has_met_host else (seed for seed in seeds.usable if seed.host != own_host)
        self.unreached = tuple(seed for seed in remote if not seeds.is_found(seed))
        is_recent = now < self._ends_at
        self.is_waiting = is_recent and len({seed.host for seed in self.unreached}) > 1
        # A closed port or a new list of seeds changes no tally.
        self.deadline = min(self._ends_at, now + self._period) if self.unreached and is_recent else inf
