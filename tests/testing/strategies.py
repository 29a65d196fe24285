"""The strategies with which the search looks for the planted bugs."""

from gossipgroups.testing import Crash, Partition, Pause, Stop
from gossipgroups.testing.strategies import schedules
from tests.testing.planted_bugs import HOSTS, VOTERS

STRATEGIES = {
    "suspect_as_dead": schedules(HOSTS),
    "check_then_act": schedules(HOSTS),
    # Overlapping cuts can give two hosts a majority each, and a paused primary cannot step down.
    "split_brain": schedules(VOTERS, faults=[Crash, Stop, Partition]),
    "unhandled_failure": schedules(HOSTS, spare=["a"]),
    "expired_lease": schedules(HOSTS),
    "lost_write": schedules(HOSTS),
    # Without a majority, both sides of a partition run a shard.
    "unjoined_thread": schedules(HOSTS, faults=[Crash, Stop]),
    "daemon_writer": schedules(HOSTS, faults=[Stop, Pause, Partition]),  # a crash may lose the queue
    "callback_race": schedules(HOSTS),
    "lost_update": schedules(HOSTS),
    "missing_fence": schedules(HOSTS),
    "late_watch": schedules(HOSTS),
    "unguarded_warm_up": schedules(HOSTS),
    "vanished_donor": schedules(HOSTS),
}
