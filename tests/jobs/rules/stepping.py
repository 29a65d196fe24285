"""Claimants and peers for tests that step the rules by hand."""

from gossipgroups import Majority
from gossipgroups.jobs.rules.claimant import STABLE_TIME, Claimant, Conditions
from gossipgroups.jobs.rules.job import Job
from gossipgroups.jobs.rules.majority import MajorityClaimant
from gossipgroups.jobs.rules.record import Claim, Participant

SINGLE, SHARDS = Job("g", b""), Job("g", b"", 4)
VOTED = Job("g", b"", 2, Majority(of=3, lease=6, cleanup=4))
PROMISE_TIME = 10.1
CANDIDATE = Conditions(is_candidate=True)


def peer(job, name=b"peer", **fields):
    """Return a candidate that ranks before the claimant under test."""
    return Participant(name, 0.0, Claim(job.arguments, **{"is_candidate": True} | fields))


def running(job):
    """Return a claimant that runs all shards, and its conditions."""
    claimant = Claimant(job, b"own", 1.0, 1, 0.0)
    claimant.step([], CANDIDATE, STABLE_TIME)
    claimant.step([], CANDIDATE._replace(converged=claimant.claim.version), STABLE_TIME)
    assert claimant.claim.running == 2 ** (job.shards or 1) - 1
    return claimant, CANDIDATE._replace(busy=claimant.claim.running)


def voter():
    return MajorityClaimant(VOTED, VOTED.majority, b"own", 1.0, 1, 0.0)


def suspect(job, name=b"suspect", **fields):
    return peer(job, name, **fields)._replace(is_suspect=True)


def holding(job, others, local=CANDIDATE):
    """Return a claimant that has started its share beside these peers, and its conditions."""
    claimant = Claimant(job, b"own", 1.0, 1, 0.0)
    for _ in range(3):
        claimant.step(others, local._replace(converged=claimant.claim.version), STABLE_TIME)
    return claimant, local._replace(busy=claimant.claim.running)
