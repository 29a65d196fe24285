"""The clusters, and the situations that each goes through. After changing one, record its baselines again."""

from collections.abc import Sequence
from dataclasses import dataclass

from gossipgroups import Config, Majority
from gossipgroups.testing import Line, Uniform
from sims.ageing.past import Past
from sims.scorecard.aged import heal_halves, recreate_group, retire_seeds, stay_idle
from sims.scorecard.sequences import delay_grows, lose_after_blip, lose_after_congestion, partition_twice
from sims.scorecard.situations import (
    add_beside_lost,
    add_one,
    add_one_on_thin_link,
    add_one_under_updates,
    add_one_with_dead_seed,
    add_one_with_three_groups,
    all_update,
    congest_one,
    host_many,
    host_steadily,
    join_and_leave,
    join_beside_load_reports,
    join_many_groups,
    kill_beside_flood,
    kill_one,
    lose_one,
    merge_running_node,
    partition_and_heal,
    replace_a_quarter,
    requests_during_restart,
    rolling_restart,
    short_lived,
    start_together,
    stop_one,
    stop_together,
)
from sims.scorecard.world import Setup, Situation


@dataclass(frozen=True)
class Cluster:
    setup: Setup
    changes: list[Situation]
    window: float = 3
    """Seconds for which each situation is observed."""
    seeds: int = 2
    """Random seeds per round."""
    reruns: Sequence[Sequence[Situation]] = ()
    """Further simulations per seed. Each has a start, and repeats situations whose times vary much."""
    scores_ends: bool = True
    """Whether the start and the stop are rows. They need not be if a similar cluster has them."""
    age: float = 0
    """Idle seconds after the start."""

    @property
    def situations(self) -> list[Situation]:
        """The situations of the first simulation that are rows."""
        return [start_together, *self.changes, stop_together] if self.scores_ends else self.changes


def _distant(round_trip: float, loss: float = 0.0) -> Line:
    """Return a link with this mean round-trip time, and 10 % of jitter."""
    return Line(latency=Uniform(0.45 * round_trip, 0.55 * round_trip), loss=loss)


SETTLED_AGE = 300
"""Seconds in which the ack timeout falls to its steady value. Until then, it hides false evictions."""

_SINGLE_CHANGES: list[Situation] = [add_one, join_and_leave, stop_one, kill_one]
_ADD_AND_STOP: list[Situation] = [add_one, stop_one]
_STARTS: list[Situation] = [add_one_with_three_groups, short_lived, add_one_with_dead_seed, add_beside_lost]
SEQUENCES = {
    "faults3": Cluster(Setup(3), [partition_twice, lose_after_blip], scores_ends=False),
    "faults8": Cluster(Setup(8), [lose_one, lose_after_blip, partition_twice], window=5, scores_ends=False),
    "faults-wan6": Cluster(
        Setup(6, _distant(0.15), Config.wan()), [lose_after_blip], window=10, scores_ends=False
    ),
    "uploads6": Cluster(
        Setup(6, _distant(0.08)), [lose_after_congestion, delay_grows], scores_ends=False, age=SETTLED_AGE
    ),
}
"""The clusters with faults in sequence. Runs saved up to 0.8.0 lack them."""
# The forgetful nodes remember the lost addresses for long enough to heal the partition among them.
_PAST = Past(departed=1, lost=32, forgetful=(0, 1, 2, 3, 4), forget_after=60, retuned=(3,))
AGED = {
    "aged6": Cluster(
        Setup(6, past=_PAST),
        [stay_idle, retire_seeds, heal_halves, add_one, short_lived, recreate_group],
        seeds=4,  # which lost address is pinged next makes single plays differ widely
        scores_ends=False,
    ),
}
"""The clusters with a past. Runs saved up to 0.10.0 lack them."""
LATER_KINDS = {"faults in sequence": SEQUENCES, "aged cluster": AGED}
"""The kinds of cluster that earlier runs lack."""
CLUSTERS = {
    "lan3": Cluster(
        Setup(3), [*_SINGLE_CHANGES, *_STARTS, lose_one, rolling_restart, partition_and_heal], seeds=4
    ),
    "lan16": Cluster(
        Setup(16),
        [*_SINGLE_CHANGES, *_STARTS, merge_running_node, rolling_restart, all_update, partition_and_heal],
        reruns=[[*_ADD_AND_STOP * 3, add_one_with_dead_seed, kill_one, short_lived]],
    ),
    "lan32": Cluster(Setup(32, Line(loss=0.02)), [add_beside_lost, short_lived, replace_a_quarter]),
    "lan64": Cluster(
        Setup(64),
        _SINGLE_CHANGES,
        window=2,
        seeds=1,
        reruns=[[*_ADD_AND_STOP * 3, *_SINGLE_CHANGES, add_one, add_one]],
    ),
    "wan24": Cluster(
        Setup(24, _distant(0.15, loss=0.02), Config.wan()),
        [add_one, stop_one, add_one_with_three_groups, short_lived],
        window=10,
        reruns=[_ADD_AND_STOP * 2],
    ),
    "wan6-large": Cluster(
        Setup(6, _distant(0.3), Config.wan(), padding=400),
        [join_many_groups, add_one, add_one_under_updates],
        window=8,
    ),
    "distant6": Cluster(
        Setup(6, _distant(0.08), padding=400),
        [join_beside_load_reports, congest_one, join_many_groups, add_one_on_thin_link],
        window=8,
    ),
    "job6": Cluster(
        Setup(6, has_job=True),
        [add_one, stop_one, kill_one, rolling_restart],
        seeds=3,
        reruns=[[*_ADD_AND_STOP, stop_together]],
    ),
    "job16": Cluster(Setup(16, has_job=True), [kill_one, rolling_restart]),
    # The window outlasts a promise of 10 s, for which new voters and the shards of a killed member wait.
    "majority3": Cluster(
        Setup(3, has_job=True, majority=Majority(of=3)),
        [stop_one, add_one, partition_and_heal, kill_one],
        window=14,
        reruns=2 * [[stop_one, stop_together]],
    ),
    "routed6": Cluster(Setup(6, has_job=True), [requests_during_restart]),
    "hosted5": Cluster(
        Setup(5, _distant(0.01), padding=100, has_job=True),
        [host_many, add_one, stop_one, host_steadily, kill_beside_flood],
        seeds=1,
        reruns=3 * [[host_many, *_ADD_AND_STOP]],
    ),
    **SEQUENCES,
    **AGED,
}


def rows_of(cluster: str) -> list[str]:
    """Return the names of a cluster's rows."""
    return [row_of(cluster, situation) for situation in CLUSTERS[cluster].situations]


def row_of(cluster: str, situation: Situation) -> str:
    return f"{cluster} {situation.__name__}"
