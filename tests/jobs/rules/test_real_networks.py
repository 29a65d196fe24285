"""Default jobs run once, and keep running, on busy hosts and behind NAT and firewalls."""

from dataclasses import replace

import pytest

from sims.jobs import Call, Cancel, End, Machine, NetworkCase, Reload, Split, Stall, Start, Wait, Work, check
from sims.jobs.network.measures import count_excuses

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced")]

# With a shard on every host, no case depends on which one is the owner.
TRIO = NetworkCase("abc", (Work(shards=3),), seeds="abc")
PAIR = replace(TRIO, hosts="ab", seeds="ab")
CUT_OFF = (Split(("a",)), Wait(45))
UDP_ONLY = tuple(Machine(host, nat=number, tcp="refused") for number, host in enumerate("abc", 1))


def replacements(*pairs):
    for old, new in pairs:
        yield from (End(old, "vanish"), Wait(5), Start(new), Wait(55))


CASES = {
    "owner that often holds the GIL": replace(TRIO, steps=(Stall("a", 0.9), Wait(5), *CUT_OFF), cleanup=8),
    "shared NAT address": replace(TRIO, steps=CUT_OFF, special=(Machine("a", nat=1), Machine("b", nat=1))),
    "rejecting firewall without TCP": replace(
        TRIO, steps=(Split(("a",), "reject"), Wait(35)), special=UDP_ONLY
    ),
    "firewall reload without TCP": replace(TRIO, steps=(Reload("a", 3), Wait(15)), special=UDP_ONLY),
    "late call on the small side": replace(
        TRIO,
        steps=(Cancel("abc"), Wait(5), Split(("a",)), Wait(10), Call("c"), Wait(70), Call("a"), Wait(40)),
    ),
    "late calls on both sides of a shared NAT address": replace(
        TRIO,
        steps=(Cancel("abc"), Wait(5), Split(("a",)), Wait(100), Call("abc"), Wait(30)),
        special=tuple(Machine(host, nat=1) for host in "abc"),
    ),
    "new process beside a cut-off machine behind its NAT address": replace(
        TRIO,
        hosts="abcs",
        seeds="s",
        jobs=(Work(shards=7),),
        steps=(Split(("b",), "reset"), End("sa", "vanish"), Wait(5), Start("s"), Start("a"), Wait(35)),
        special=tuple(Machine(host, nat=1) for host in "abs"),
    ),
    "late news of an exit on the other side of a tie": NetworkCase(
        hosts="abcs",
        seeds="s",
        jobs=(Work(shards=7),),
        steps=(Split(("bs",)), Wait(20), Start("B"), Wait(3), End("b"), Wait(3), Split(), Wait(15)),
    ),
    "owner with a slower preset": replace(TRIO, steps=CUT_OFF, special=(Machine("a", preset="wan"),)),
    "owner with a longer drain_timeout": replace(
        TRIO,
        steps=CUT_OFF,
        cleanup=30,
        special=(Machine("a", drain_timeout=40), Machine("b", cleanup=0), Machine("c", cleanup=0)),
    ),
    "one machine replaced each minute": replace(
        TRIO, hosts="abs", seeds="s", steps=tuple(replacements("ax", "by", "xz")), promise="replacement"
    ),
    "crash behind a forgetful firewall": replace(
        PAIR, steps=(Wait(245), End("a", "crash"), Wait(30)), idle_timeout=240, promise="exits"
    ),
    "a minute of computation": replace(
        TRIO, steps=(Wait(15), Stall("a", 0.9), Stall("b", 4.9), Wait(60)), promise="stalls"
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_jobs_run_once_and_keep_running(name):
    assert not count_excuses(check(CASES[name]))
