"""What has happened to a cluster before a run. The scorecard also imports this with release 0.7.0.

The run's own nodes, the *residents*, live through the past, while *visitors* come and go:

1. Remote queries fill the first resident's table of senders.
2. Visitors create, join, leave and delete the run's groups, and stop gracefully.
3. The cluster idles until its forgetful residents have forgotten those nodes and groups. The others have not.
4. Visitors are lost, each at its own address. The forgetful residents forget them during the run.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from math import ceil
from random import Random
from typing import NamedTuple

from gossipgroups import Config, InvalidValue

AGED_FRACTION = 0.25
"""The fraction of seeds that have a past."""
MAX_COUNT = 10_000
MIN_FORGET_AFTER, MAX_FORGET_AFTER = 10.0, 3600.0
LOST_COUNTS = (0, 8, 8, 8, 16, 16, 16, 70)
"""Most exceed the number of residents. The last also exceeds the 64 that a seed tells a new node about."""
QUERY_COUNT = 1_060
"""A few dozen more than the 1,024 senders without a register that a node tracks."""
QUERIED_FRACTION = 0.15
VISITOR_PREFIX = "visitor-"

# In probe periods.
FORMATION = 2.0
"""The time before the first visit."""
STAY = 2.0
"""The time for which a visitor that uses the groups has the cluster to itself."""
LOSS_INTERVAL = 0.3
CLOSED_PORT_TIME = 0.25
"""The time between a lost visitor's crash and the loss of its address, as with a deleted pod. The closed port
spares most of the cost of detecting a silent node.
"""
RECOVERY = 6.0
"""The time after the last loss."""


class Visit(NamedTuple):
    """The life of one visitor."""

    number: int
    at: float
    """Seconds since the start of the visits."""
    is_lost: bool

    @property
    def name(self) -> str:
        return f"{VISITOR_PREFIX}{self.number}"

    @property
    def host(self) -> str:
        """An IP address that no harness gives to a resident."""
        return f"10.200.{self.number // 250}.{self.number % 250 + 1}"


@dataclass(frozen=True, slots=True)
class Past:
    """A cluster's past. The default is a new cluster, and is false. Residents are numbered from 0."""

    departed: int = 0
    """The number of visitors that use the groups and stop."""
    lost: int = 0
    """The number of visitors that are lost."""
    forgetful: tuple[int, ...] = ()
    """The residents that have the lower `forget_after`."""
    forget_after: float = MIN_FORGET_AFTER
    retuned: tuple[int, ...] = ()
    """The residents whose settings for gossip, convergence and repairs differ from the others'."""
    queries: int = 0
    """The number of remote queries. Only the engine makes them."""

    def __post_init__(self) -> None:
        for name in ("departed", "lost", "queries"):
            if not 0 <= (count := getattr(self, name)) <= MAX_COUNT:
                raise InvalidValue(f"{name!r} of a past must be between 0 and {MAX_COUNT}, got {count}")
        if not MIN_FORGET_AFTER <= self.forget_after <= MAX_FORGET_AFTER:
            raise InvalidValue(
                f"'forget_after' of a past must be between {MIN_FORGET_AFTER:g} and {MAX_FORGET_AFTER:g} "
                f"seconds, got {self.forget_after}"
            )

    def __bool__(self) -> bool:
        return self != NO_PAST

    def config_of(self, resident: int, config: Config) -> Config:
        """Return a resident's settings, which its successors keep. `config` has those of the cluster."""
        if resident in self.forgetful:
            config = config.but(forget_after=min(self.forget_after, config.forget_after))
        if resident in self.retuned:
            # The searches derive their bounds from the cluster's settings, so no timeout may grow.
            config = config.but(
                gossip_interval=config.gossip_interval / 2,
                fanout=config.fanout - 1,
                retransmit_multiplier=config.retransmit_multiplier + 1,
                settle_pace=config.settle_pace / 2,
                settle_together=config.settle_together + 2,
                repair_datagrams=ceil(config.repair_datagrams / 2),
            )
        return config

    def visits(self, config: Config) -> Iterator[Visit]:
        """Yield the visits in the order of their starts."""
        period = config.probe_period
        for number in range(self.departed):
            yield Visit(number, (FORMATION + number * STAY) * period, is_lost=False)
        for number in range(self.lost):
            at = self._forgotten_at(config) + number * LOSS_INTERVAL * period
            yield Visit(self.departed + number, at, is_lost=True)

    def seconds(self, config: Config) -> float:
        """Return the time from the start of the visits until the run can begin."""
        losses = self.lost * LOSS_INTERVAL + RECOVERY if self.lost else 0.0
        return self._forgotten_at(config) + losses * config.probe_period

    def _forgotten_at(self, config: Config) -> float:
        expiry = self.forget_after if self.departed and self.forgetful else 0.0
        return (FORMATION + self.departed * STAY) * config.probe_period + expiry


NO_PAST = Past()


def draw_past(seed: int, residents: int, config: Config, *, may_query: bool = False) -> Past:
    """Return a seed's past, which is empty for most. It uses no random numbers of the seed's other draws."""
    rng = Random(f"past {seed}")
    if rng.random() >= AGED_FRACTION:
        return NO_PAST

    def draw_residents(most: int) -> tuple[int, ...]:
        return tuple(sorted(rng.sample(range(residents), rng.randint(1, max(1, most)))))

    return Past(
        departed=rng.randint(1, 2),
        lost=rng.choice(LOST_COUNTS),
        forgetful=draw_residents(residents if rng.random() < 0.25 else residents - 1),
        forget_after=max(MIN_FORGET_AFTER, 2 * config.convergence_deadline),
        retuned=draw_residents(residents // 2),
        queries=QUERY_COUNT if may_query and rng.random() < QUERIED_FRACTION else 0,
    )
