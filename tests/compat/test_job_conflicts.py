"""Two nodes run the same shards, and one may have the rules of the previous release. Stepped by hand.

The winner of a conflict keeps a shard until the loser has cancelled it. If both took themselves for the
winner, the shard would therefore run twice for ever, and a drain would last until its deadline.
"""

from importlib import import_module
from itertools import product

import pytest

from tests.support.released_nodes import importer_of
from tests.support.releases import PREVIOUS_RELEASE

SHARDS = 4
ALL_SHARDS = (1 << SHARDS) - 1
CONFLICT_AT = 5.0
STATES = {
    "steady": {},
    "limited to one move": {"max_moves": 1},
    "failed": {"penalty": 1},
    "unresponsive": {"is_unresponsive": True},
    "waiting for a replacement": {"is_candidate": False, "drain_at": 1000.0},
    "draining": {"is_candidate": False, "drain_at": CONFLICT_AT},
}
"""The conditions of a node when it meets the other."""


class Node:
    """A claimant that has started all shards while it was alone. Its jobs end as soon as it cancels them."""

    def __init__(self, load, node_id, distance, wall_time):
        self.rules, self.record, job = (
            load(f"gossipgroups.jobs.rules.{name}") for name in ("claimant", "record", "job")
        )
        self.node_id, self.distance = node_id, distance
        self.claimant = self.rules.Claimant(job.Job("g", b"", SHARDS), node_id, distance, 1, 0.0)
        self.local = self.rules.Conditions(is_candidate=True, node=self.rules.NodeConditions(wall_time))
        for _ in range(2):
            self.step([], self.rules.STABLE_TIME)
        assert self.running == ALL_SHARDS

    @property
    def running(self):
        return self.claimant.claim.running

    def read(self, other):
        """Return the other node as this one sees it."""
        claim = self.record.decode_claim(other.claimant.claim.encode())
        return self.record.Participant(other.node_id, other.distance, claim)

    def step(self, others, now):
        local = self.local._replace(busy=self.running, converged=self.claimant.claim.version)
        self.claimant.step(others, local, now)


def meet(load_other, own_state, other_state, lead, distance):
    """Return a node with the checkout's rules and another, whose runs are newer by `lead` seconds."""
    own = Node(import_module, b"own", 1.0, 100.0)
    other = Node(load_other, b"other", distance, 100.0 + lead)
    for node, state in ((own, own_state), (other, other_state)):
        node.local = node.local._replace(**STATES[state])
        node.step([], CONFLICT_AT - 1)  # so that its claim shows the state when they meet
    return own, other


def exchange(own, other, times):
    """Let both nodes step at once, so that each acts on the other's previous claim."""
    for now in times:
        seen_by_own, seen_by_other = own.read(other), other.read(own)
        own.step([seen_by_own], now)
        other.step([seen_by_other], now)


@pytest.fixture(params=[PREVIOUS_RELEASE, "checkout"])
def load_other(request):
    return import_module if request.param == "checkout" else importer_of(request.param)


def test_every_conflict_ends_in_one_step(load_other):
    for case in product(STATES, STATES, (-10, 0, 10), (0.5, 2.0)):
        own, other = meet(load_other, *case)
        exchange(own, other, [CONFLICT_AT])
        assert own.running & other.running == 0, case


def test_drain_that_wins_a_conflict_still_hands_over_every_shard(load_other):
    for distance in (0.5, 2.0):
        own, other = meet(load_other, "draining", "steady", -10, distance)
        for now in (CONFLICT_AT, CONFLICT_AT + 3):  # the loser has yet to hear of the winner
            own.step([own.read(other)], now)
        assert own.running == ALL_SHARDS

        exchange(own, other, [CONFLICT_AT + second for second in range(4, 12)])
        assert (own.running, other.running) == (0, ALL_SHARDS)
