"""A lost machine's shards move once its lease and cleanup have ended, and only to a majority."""

import pytest

from gossipgroups import Majority
from gossipgroups.jobs.rules.job import Job
from gossipgroups.jobs.rules.record import Claim, Participant
from gossipgroups.jobs.rules.takeover import Takeovers
from gossipgroups.protocol.quorum.standing import Standing
from sims.jobs import Case, Fault, Work, check
from sims.jobs.plain.bounds import detection, handover, held

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced")]


def takeover(kind, lost, hosts="abcde", down=40, **options):
    """Return the case, and the seconds after the faults at which the other hosts started shards."""
    case = Case(hosts, (Work(shards=10, **options),), tuple(Fault(kind, host, down) for host in lost))
    cluster = check(case)
    starts = (run.started - cluster.began for run in cluster.runs if run.host not in lost)
    return case, [seconds for seconds in starts if 0 < seconds < down]


def test_shards_of_a_lost_machine_move_when_its_claims_end():
    case, starts = takeover("vanish", "e")
    wait = held(case, case.jobs[0])
    assert len(starts) == 2
    assert wait < min(starts) <= max(starts) < detection(case) + wait + handover(case)


@pytest.mark.parametrize(("hosts", "lost"), [("abcde", "cde"), ("ab", "b")])
def test_survivors_without_a_majority_take_nothing_over(hosts, lost):
    _, starts = takeover("vanish", lost, hosts, down=70)
    assert starts == []


@pytest.mark.parametrize("kind", ["stop", "crash"])
def test_members_that_exit_cause_no_delay(kind):
    case, starts = takeover(kind, "cde", down=8)
    assert len(starts) == 6
    assert max(starts) < handover(case)


def test_majority_lease_is_not_delayed(monkeypatch):
    monkeypatch.setattr(Takeovers, "_claimed", lambda *arguments: pytest.fail("it read an absent claim"))
    _, starts = takeover("vanish", "e", majority=Majority(5))
    assert len(starts) == 2


def test_old_claim_of_a_returning_peer_frees_no_shard_of_an_absent_one():
    job = Job("g", b"", 3)
    takeovers, own, standing = Takeovers(job), Claim(job.arguments), Standing(holders={b"absent": None})
    staying = Participant(b"staying", 0.0, own._replace(running=0b001, version=1))
    returning = Participant(b"returning", 0.0, own._replace(running=0b010, version=1))
    both_absent = Standing(holders={b"absent": None, b"returning": None})
    assert takeovers.allowed(both_absent, own, [staying]) == 0b001
    for _ in range(2):
        assert takeovers.allowed(standing, own, [staying, returning]) == 0b001
    updated = returning._replace(claim=own._replace(running=0b100, version=2))
    assert takeovers.allowed(standing, own, [staying, updated]) == 0b101


def test_claim_that_a_new_node_downloads_late_shows_what_runs_on_its_side():
    job = Job("g", b"", 3)
    takeovers, own, standing = Takeovers(job), Claim(job.arguments), Standing(holders={b"absent": None})
    assert takeovers.allowed(standing, own, []) == 0
    peer = Participant(b"peer", 0.0, own._replace(running=0b010, version=1))
    assert takeovers.allowed(standing, own, [peer]) == 0b010
