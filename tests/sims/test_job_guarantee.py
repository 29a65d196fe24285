"""The guarantee of jobs reports every overlap within its assumptions, and each excuses only its own kind."""

from dataclasses import replace

import pytest

from gossipgroups.protocol.quorum.lease import Lease
from sims.jobs import Call, Cancel, End, Machine, NetworkCase, Split, Stall, Start, Wait, Work, check, play
from sims.jobs.network.guarantee import ASSUMPTIONS, overlaps, violations
from sims.jobs.network.measures import count_excuses
from sims.nemesis.settings import OLD_RELEASE
from tests.support.releases import Release

pytestmark = [pytest.mark.harness, pytest.mark.usefixtures("untraced")]

TRIO = NetworkCase("abc", (Work(shards=3),), seeds="abc")
PAIR = replace(TRIO, hosts="ab", seeds="ab")
FIVE = replace(TRIO, hosts="abcde", jobs=(Work(shards=6),))
CUT_OFF = (Split(("a",)), Wait(45))

OUTSIDE = {
    "long stall": ("prompt owner", replace(TRIO, steps=(Stall("a", 40, gap=60), *CUT_OFF))),
    "slow cleanup": ("prompt owner", replace(TRIO, steps=CUT_OFF, cleanup=20)),
    "start while cut off": (
        "informed start",
        replace(PAIR, seeds="a", steps=(Split(("a",)), Wait(5), End("a"), Start("a"), Wait(15))),
    ),
    "start while the only other worker stalls": (
        "informed start",
        replace(PAIR, seeds="a", steps=(Stall("b", 4.9, gap=60), End("a"), Start("a"), Wait(10))),
    ),
    "new hosts": ("stable voters", replace(PAIR, steps=(Split(("ax",)), Wait(10), Start("x"), Wait(35)))),
    "late regrouping": (
        "stable voters",
        replace(FIVE, steps=(Split(("abc",)), Wait(80), Split(("ab",)), Wait(50))),
    ),
}
WITHIN = {
    "no hazard": (replace(TRIO, steps=CUT_OFF), []),
    "stalls": (replace(TRIO, steps=(Stall("a", 4.9), *CUT_OFF)), ["stalls"]),
    "long stall after the takeover": (replace(TRIO, steps=(*CUT_OFF, Stall("a", 9), Wait(10))), []),
    "shared address": (
        replace(FIVE, steps=CUT_OFF, special=(Machine("a", nat=1), Machine("b", nat=1))),
        ["shared address"],
    ),
    "rejecting firewall": (replace(TRIO, steps=(Split(("a",), "reject"), Wait(45))), ["closed port"]),
    "mixed settings": (
        replace(TRIO, steps=CUT_OFF, special=(Machine("a", drain_timeout=2),)),
        ["mixed settings"],
    ),
    "call by a process that has called before": (
        replace(TRIO, steps=(Cancel("bc"), Wait(5), *CUT_OFF, Call("b"), Wait(30))),
        ["late call"],
    ),
    "first call beside a caller": (
        replace(TRIO, not_calling="b", steps=(*CUT_OFF, Call("b"), Cancel("c"), Wait(30))),
        [],
    ),
    "old successors without a hazard": (
        replace(TRIO, steps=CUT_OFF, special=(Machine("b", is_old=True), Machine("c", is_old=True))),
        [],
    ),
    "old successors of an owner that stalls": (
        replace(
            TRIO,
            steps=(Stall("a", 0.9), *CUT_OFF),
            special=(Machine("b", is_old=True), Machine("c", is_old=True)),
        ),
        ["stalls"],
    ),
}
BESIDE_OLD = {
    "owner with a slower preset": replace(
        TRIO, steps=CUT_OFF, special=(Machine("a", preset="wan", is_old=True),)
    ),
    "owner behind a firewall that resets connections": replace(
        TRIO, steps=(Split(("a",), "reset"), Wait(45)), special=(Machine("a", is_old=True),)
    ),
}


def require_release(case):
    if any(machine.is_old for machine in case.special):
        Release.from_git(OLD_RELEASE)


@pytest.mark.parametrize("name", OUTSIDE)
def test_overlap_breaks_only_its_own_assumption(name):
    assumption, case = OUTSIDE[name]
    assert list(count_excuses(check(case))) == [assumption]


def test_each_assumption_is_still_needed():
    assert {assumption for assumption, _ in OUTSIDE.values()} == set(ASSUMPTIONS)


@pytest.mark.parametrize("name", BESIDE_OLD)
def test_previous_release_needs_no_excuse(name):
    require_release(BESIDE_OLD[name])
    assert not count_excuses(check(BESIDE_OLD[name]))


@pytest.mark.parametrize("name", WITHIN)
def test_overlap_within_the_assumptions_is_reported(name, monkeypatch):
    case, hazards = WITHIN[name]
    require_release(case)
    monkeypatch.setattr(Lease, "is_valid", lambda self, now: True)
    cluster, readings = play(case)
    assert readings["overlap"].ratio > 1
    assert len(violations(cluster)) == len(list(overlaps(cluster)))
    assert violations(cluster)[0].hazards == hazards
