"""A lost machine's shards move once its lease and cleanup have ended, and only to a majority."""

import pytest

from gossipgroups import Majority
from gossipgroups.jobs.rules.takeover import Takeovers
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
