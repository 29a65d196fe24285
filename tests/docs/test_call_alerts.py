"""The alerts and panels for calls, fed with the counts that the real choice of members produces."""

from collections import Counter, defaultdict
from itertools import count
from random import Random

import pytest

from gossipgroups.calling.rules.choice import Member, Need, choose, find_avoided, find_rivals
from gossipgroups.calling.rules.health import CANCELLED, Attempt, Failure
from gossipgroups.runtime.call_counts import OUTCOMES
from tests.docs.monitoring import PANELS, as_workers, expressions, run_scenario

pytestmark = pytest.mark.long

ONSET, MINUTES = 5, 30
FAILURES = {"failed": Failure("500", False), "outage": Failure("503", True), "cancelled": CANCELLED}
FIRED = 'group by (alertname, member) (last_over_time(ALERTS{alertstate="firing"}[1h]))'
FIRING = 'group by (alertname, member) (ALERTS{alertstate="firing"})'
BLAMES_C = {'{alertname="GossipgroupsMemberFailing", member="c"}': 1}
BLAMES_GROUP = {'{alertname="GossipgroupsGroupFailing"}': 1}
NO_MEMBER = {'{alertname="GossipgroupsNoSuitableMember"}': 1}


def caller(outcome_of, *, pause=0.5, names=lambda now: "abcde", keyed=False, instance="front"):
    """Return a caller's series, scraped each minute. `outcome_of(member, now, random)` ends each attempt."""
    random, known, attempts = Random(instance), {}, defaultdict(Counter)
    series = defaultdict(lambda: ["_"] * (MINUTES + 1))
    labels, minute = f'job="prod", instance="{instance}", group="agents"', 0
    for number in count(1):
        now = number * pause
        members = [known.setdefault(name, Member(name, b"", None, 0.0)) for name in names(now)]
        while minute * 60 + 7 < now:
            avoided = {member.name for member in find_avoided(members, minute * 60 + 7)}
            for name, outcomes in attempts.items():
                own = f'{labels}, member="{name}"'
                series[f"gossipgroups_member_avoided{{{own}}}"][minute] = int(name in avoided)
                for outcome in OUTCOMES:
                    metric = f'gossipgroups_call_attempts_total{{{own}, outcome="{outcome}"}}'
                    series[metric][minute] = outcomes[outcome]
            minute += 1
            if minute > MINUTES:
                return {name: " ".join(map(str, values)) for name, values in series.items()}
        key = random.randbytes(4) if keyed else None
        member, attempt = choose(members, Need(key=key), 0, now, random), Attempt(now, key)
        member.open_call(attempt, number, now)
        member.calls.clear()
        outcome = outcome_of(member.name, now, random) or "succeeded"
        attempts[member.name][outcome] += 1
        if outcome in FAILURES:
            member.health.record_failure(FAILURES[outcome], attempt, now, find_rivals(member, members, None))
        else:
            member.health.record_success(Attempt(now), now)


def fault(outcome, share=1.0, members="c", otherwise=lambda member, now, random: None):
    def outcome_of(member, now, random):
        is_affected = member in members and now >= ONSET * 60 and random.random() < share
        return outcome if is_affected else otherwise(member, now, random)

    return outcome_of


def everywhere(outcome, share):
    return fault(outcome, share, "abcde")


FAULTS = {
    "a firewall": (fault("outage"), {}),
    "a firewall and rare calls": (fault("outage"), {"pause": 20}),
    "another service": (fault("rejected"), {}),
    "half of its calls": (fault("outage", 0.5), {}),
    "errors for half of its keys": (fault("failed", 0.5), {"keyed": True}),
    "a hang that callers cancel": (fault("cancelled"), {}),
    "a hang beside users who cancel": (fault("cancelled", otherwise=everywhere("cancelled", 0.2)), {}),
    "an outage beside common errors": (fault("outage", otherwise=everywhere("failed", 0.1)), {}),
    "a new member": (fault("outage"), {"names": lambda now: "abde" if now < ONSET * 60 else "abcde"}),
}


@pytest.mark.parametrize("name", FAULTS)
def test_failing_member_is_named_although_another_caller_reaches_it(name, tmp_path):
    outcome_of, options = FAULTS[name]
    series = caller(outcome_of, **options) | caller(lambda *_: None, pause=2, instance="other")
    checks = [(FIRED, ONSET, {}), (FIRING, ONSET + 15, BLAMES_C), (FIRED, MINUTES, BLAMES_C)]
    run_scenario(tmp_path, series, checks)


@pytest.mark.parametrize("name", ["a firewall", "another service", "a hang that callers cancel"])
def test_failing_member_is_named_although_another_worker_of_the_caller_reaches_it(name, tmp_path):
    outcome_of, options = FAULTS[name]
    series = caller(outcome_of, **options) | caller(lambda *_: None, instance="other")
    run_scenario(tmp_path, as_workers(series), [(FIRED, ONSET, {}), (FIRED, MINUTES, BLAMES_C)])


def restarted(now):
    """Return five members, of which one gets a new id every two minutes."""
    return [f"{name}{(now + 120 * slot) // 600:.0f}" for slot, name in enumerate("abcde")]


def until_restart(member, now, random):
    return "outage" if member not in restarted(now + 20) else None


def burst(member, now, random):
    return "outage" if member == "c" and 300 <= now < 340 else None


HARMLESS = {
    "users who cancel": (everywhere("cancelled", 0.4), {}),
    "one member's users who cancel": (fault("cancelled", 0.5), {"keyed": True}),
    "common 4xx": (everywhere("rejected", 0.5), {}),
    "only 4xx": (everywhere("rejected", 1), {}),
    "common errors": (everywhere("failed", 0.3), {}),
    "common errors and rare calls": (everywhere("outage", 0.15), {"pause": 10}),
    "a rolling restart that breaks calls": (until_restart, {"names": restarted}),
    "a crash and a restart under the same id": (burst, {}),
    "the same with rare calls": (burst, {"pause": 8}),
}


@pytest.mark.parametrize("name", HARMLESS)
def test_no_member_is_blamed_for(name, tmp_path):
    outcome_of, options = HARMLESS[name]
    run_scenario(tmp_path, caller(outcome_of, **options), [(FIRED, MINUTES, {})])


@pytest.mark.parametrize("members", ["abcde", "c"])
def test_group_is_blamed_if_all_its_members_fail(members, tmp_path):
    series = caller(everywhere("outage", 1), names=lambda now: members)
    run_scenario(tmp_path, series, [(FIRED, ONSET, {}), (FIRED, MINUTES, BLAMES_GROUP)])


LABELS = 'job="prod", instance="front", group="agents"'
WITHOUT_MEMBER = f"gossipgroups_calls_without_member_total{{{LABELS}}}"
SUCCEEDED = f'gossipgroups_call_attempts_total{{{LABELS}, member="a", outcome="succeeded"}}'


@pytest.mark.parametrize(
    ("series", "fired"),
    [
        ({WITHOUT_MEMBER: "0x5 9+9x24", SUCCEEDED: "0+9x5 45x24"}, NO_MEMBER),
        ({WITHOUT_MEMBER: "0x5 1+1x24", SUCCEEDED: "0+9x30"}, NO_MEMBER),
        ({WITHOUT_MEMBER: "_x5 1x24"}, NO_MEMBER),
        ({WITHOUT_MEMBER: "0x5 4 9x23", SUCCEEDED: "0+9x30"}, {}),
        ({WITHOUT_MEMBER: "_x5 2x24", SUCCEEDED: "_x6 1x23"}, {}),
        ({WITHOUT_MEMBER: "0 3x7 stale _ 3x20", SUCCEEDED: "0+9x5 45x24"}, {}),
    ],
    ids=["all gone", "where", "first count", "short gap", "started too early", "failed scrapes"],
)
def test_group_without_a_suitable_member(series, fired, tmp_path):
    run_scenario(tmp_path, series, [(FIRED, 5, {}), (FIRED, 6 + 10, fired), (FIRED, MINUTES, fired)])


def test_member_that_clients_cannot_connect_to_is_named_without_any_attempt(tmp_path):
    own = f'{LABELS}, member="c"'
    series = caller(lambda *_: None, pause=10, names=lambda now: "ab")
    series[f"gossipgroups_member_avoided{{{own}}}"] = f"1x{MINUTES}"
    for outcome in OUTCOMES:
        series[f'gossipgroups_call_attempts_total{{{own}, outcome="{outcome}"}}'] = f"0x{MINUTES}"
    run_scenario(tmp_path, series, [(FIRING, 12, BLAMES_C), (FIRED, MINUTES, BLAMES_C)])


def test_panels_show_only_the_failing_member(tmp_path):
    titles = ("Unsuccessful attempts per member", "Avoided members")
    share, avoided = expressions([panel for panel in PANELS if panel["title"] in titles])
    checks = [
        (share, 20, {'{group="agents", member="c", outcome="outage"}': 1}),
        (avoided, 20, {'{group="agents", member="c"}': 1}),
    ]
    run_scenario(tmp_path, caller(fault("outage")), checks, rules=())
