"""Properties of the choice of a member."""

from collections import Counter
from itertools import combinations
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups import owner
from gossipgroups.calling.rules.choice import (
    APERTURE,
    DRAINING,
    Need,
    both,
    choose,
    explain_absence,
    find_rivals,
    is_trusted,
    port_of,
)
from gossipgroups.calling.rules.health import Attempt, Failure, Health
from tests.calling.rules.queueing import members_of

NOW = 100.0
DOUBTS = ("erring", "down", "blocked", "suspected", "busy", "draining", "rejected", "odd", "tried")
STATES = ("sound", "sound", "sound", *DOUBTS)
states = st.lists(st.sampled_from(STATES), max_size=20)
keys = st.none() | st.binary(max_size=4)
seeds = st.integers(0, 2**32)
values = st.one_of(
    st.none(), st.booleans(), st.integers(), st.floats(), st.text("19²x-"), st.lists(st.none())
)


def is_wanted(name, capabilities):
    return capabilities["wanted"]


def group_in(states, random):
    """Return members whose names begin with their states."""
    members = members_of([f"{state} {number}" for number, state in enumerate(states)], random)
    for member in members:
        state = state_of(member)
        capabilities = {"wanted": state != "rejected", DRAINING: state == "draining"}
        member.set_capabilities({} if state == "odd" else capabilities)
        member.load.report(random.choice([0, 0, 3, 50]), own_calls=0)
        member.is_suspected = state in ("suspected", "busy")
        member.is_busy = state == "busy"
        member.set_blocked(state == "blocked")
        if state in ("erring", "down"):
            failure = Failure("", is_outage=state == "down")
            for _ in range(3):
                member.health.record_failure(failure, Attempt(NOW), NOW, [Health()])
    return members


def state_of(member):
    return member.name.split()[0]


def call(members, now, random, open_calls=0):
    member = choose(members, Need(), open_calls, now, random)
    member.last_call = max(each.last_call for each in members) + 1
    return member


@given(states, keys, seeds)
def test_choice_is_from_the_most_trusted_suitable_members(states, key, seed):
    random = Random(seed)
    members = group_in(states, random)
    tried = [member for member in members if state_of(member) == "tried"]
    chosen = choose(members, Need(is_wanted, key, tried), 0, NOW, random)

    if key is None:
        tiers = [{"sound"}, {"erring", "down"}, {"blocked"}, {"suspected"}, {"tried"}]
    else:
        tiers = [{"sound", "erring"}, {"down"}, {"blocked"}, {"suspected"}, {"tried"}]
    best_tier = next((tier for tier in tiers if tier & set(states)), set())
    best = [member.name for member in members if state_of(member) in best_tier]
    if not best:
        assert chosen is None
    elif key is None:
        assert chosen.name in best
    else:
        assert chosen.name == owner(best, key)


def states_that_get_calls(states, *, has_keys):
    """Return the states of the members that get any of 20 calls, while no member publishes a load."""
    random = Random(1)
    members = group_in(states, random)
    for member in members:
        member.load.report(0, own_calls=0)
    tried = [member for member in members if state_of(member) == "tried"]
    called = set()
    for number in range(1, 21):
        key = b"%d" % number if has_keys else None
        if member := choose(members, Need(is_wanted, key, tried), 0, NOW, random):
            member.last_call = number
            called.add(state_of(member))
    return called


@pytest.mark.parametrize("has_keys", [False, True])
@pytest.mark.parametrize("state", ["busy", "draining", "rejected", "odd"])
def test_unsuitable_member_gets_no_call_even_if_it_is_alone(state, has_keys):
    assert states_that_get_calls([state], has_keys=has_keys) == set()


@pytest.mark.parametrize("has_keys", [False, True])
@pytest.mark.parametrize(
    ("better", "worse"), list(combinations(["sound", "down", "blocked", "suspected", "tried"], 2))
)
def test_doubtful_member_gets_calls_only_without_a_better_one(better, worse, has_keys):
    assert states_that_get_calls([better, worse], has_keys=has_keys) == {better}
    assert states_that_get_calls([worse], has_keys=has_keys) == {worse}


def test_call_with_a_key_goes_to_its_owner():
    random = Random(1)
    members = members_of("abc", random)
    for key in (b"%d" % number for number in range(20)):
        assert choose(members, Need(key=key), 0, NOW, random).name == owner(["a", "b", "c"], key)


def test_errors_move_only_the_calls_without_a_key():
    assert states_that_get_calls(["sound", "erring"], has_keys=False) == {"sound"}
    assert states_that_get_calls(["sound", "erring"], has_keys=True) == {"sound", "erring"}


@pytest.mark.parametrize("was_blocked", [False, True])
def test_only_the_end_of_a_block_ends_a_pause(was_blocked):
    members = group_in(["sound", "down"], Random(1))
    down = next(member for member in members if state_of(member) == "down")
    down.set_blocked(was_blocked)
    down.set_blocked(False)
    assert is_trusted(down, members, Need(), NOW) == was_blocked


def test_retry_goes_to_the_member_that_was_tried_least():
    random = Random(1)
    first, second = members = members_of("ab", random)
    assert choose(members, Need(tried=[first, second, first]), 0, NOW, random) is second
    assert choose(members, Need(tried=[second, first, second]), 0, NOW, random) is first


def test_member_is_compared_only_with_those_that_could_have_had_the_call():
    members = group_in(["sound", "sound", *DOUBTS], Random(1))
    by_health = {member.health: member for member in members}
    failed = next(member for member in members if state_of(member) == "sound")
    rivals = [by_health[health] for health in find_rivals(failed, members, is_wanted)]
    assert failed not in rivals
    assert sorted(map(state_of, rivals)) == ["down", "erring", "sound", "tried"]


def test_further_where_narrows_the_first():
    def is_a(name, capabilities):
        return name == "a"

    cases = [(name, {"wanted": wanted}) for name in "ab" for wanted in (True, False)]
    assert [both(is_wanted, is_a)(*case) for case in cases] == [True, False, False, False]
    assert [both(None, is_a)(*case) for case in cases] == [True, True, False, False]


@given(st.integers(1, 40), st.integers(1, 100), seeds)
def test_open_calls_are_spread_evenly(size, count, seed):
    random = Random(seed)
    members = members_of(map(str, range(size)), random)
    for number in range(count):
        call(members, number * random.random(), random, open_calls=number).calls.add(number)
    loads = [len(member.calls) for member in members]
    assert max(loads) - min(loads) <= 1


def test_sequential_calls_use_few_members_at_a_time_and_all_in_the_end():
    random = Random(1)
    members = members_of(map(str, range(30)), random)
    seconds = [[call(members, second, random).name for _ in range(40)] for second in range(30)]
    assert {len(set(names)) for names in seconds} == {APERTURE}
    assert set(Counter(name for names in seconds for name in names).values()) == {40}


@pytest.mark.parametrize("loads", [(0, 0, 0, 0), (0, 1, 1, 1)])
def test_new_clients_do_not_rush_to_one_member(loads):
    first_choices = Counter()
    for seed in range(400):
        random = Random(seed)
        members = members_of("abcd", random)
        for member in members:
            member.set_capabilities({"load": loads["abcd".index(member.name)]})
        first_choices[call(members, NOW, random).name] += 1
    assert len(first_choices) == 4
    assert max(first_choices.values()) < 260


def calls_by_member(loads, count):
    """Return how many sequential calls each member gets. `loads` has the load that each publishes."""
    random = Random(1)
    members = members_of(loads, random)
    for member in members:
        member.set_capabilities({"load": loads[member.name]})
    return Counter(call(members, NOW, random).name for _ in range(count))


def test_member_with_the_lower_published_load_gets_the_calls():
    assert calls_by_member({"a": 3, "b": 2}, 10) == {"b": 10}


def test_members_take_turns_if_their_loads_differ_by_less_than_one_call():
    assert calls_by_member({"a": 2.0, "b": 2.5, "c": 2.9, "d": 2.0}, 400) == dict.fromkeys("abcd", 100)


def test_call_goes_to_the_less_loaded_of_two_random_members():
    calls = calls_by_member({"a": 0, "b": 5, "c": 10}, 300)
    assert calls.keys() == {"a", "b"}
    assert calls["a"] > calls["b"]


@pytest.mark.parametrize("load", [0, 2])
def test_open_calls_count_before_the_time_of_the_last_call(load):
    random = Random(1)
    occupied, idle = members = members_of("ab", random)
    for member in members:
        member.set_capabilities({"load": load})
    occupied.open_call("stream", 1, NOW)
    idle.last_call = 2
    assert choose(members, Need(), 1, NOW, random) is idle


@pytest.mark.parametrize(("state", "is_avoided"), [("down", True), ("erring", False)])
def test_probe_renews_the_pause_only_of_a_member_that_is_down(state, is_avoided):
    (member,) = group_in([state], Random(1))
    later = NOW + member.health.pause
    assert not member.health.is_avoided(later, calls_elsewhere=100)
    member.open_call("probe", 1, later)
    assert member.health.is_avoided(later, calls_elsewhere=100) == is_avoided


def test_sound_group_needs_where_only_for_the_shortlist():
    random, asked = Random(1), []
    members = members_of(map(str, range(3000)), random)
    choose(members, Need(lambda name, capabilities: not asked.append(name)), 0, NOW, random)
    assert len(asked) == APERTURE


@given(values, values, seeds)
def test_any_load_is_harmless(first, second, seed):
    random = Random(seed)
    members = members_of("abc", random)
    for load in (first, second):
        members[0].set_capabilities({"load": load})
        assert call(members, NOW, random) in members


@given(values)
def test_any_port_is_valid_or_ignored(port):
    found = port_of({"port": port})
    assert found is None or (type(found) is int and found == int(port) and 0 < found < 65536)
    assert port_of(port) is None


def test_port_may_be_text():
    assert port_of({"port": 8000}) == port_of({"port": "8000"}) == 8000


@pytest.mark.parametrize("port", [0, 65536, "65536", "http", "²", True, 80.0, None])
def test_invalid_port_is_ignored(port):
    assert port_of({"port": port}) is None


def test_text_that_is_too_long_to_convert_is_no_port():
    assert port_of({"port": "9" * 5000}) is None


def test_capabilities_that_are_no_mapping_have_no_port():
    assert port_of(8000) is None


def test_absence_is_explained_with_a_count_for_each_cause():
    members = group_in(["busy", "rejected", "odd", "draining"], Random(1))
    text = explain_absence("g", 6, members, is_wanted)
    for part in (
        "'g'",
        "6 members",
        "2 without a valid 'port'",
        "2 rejected",
        "KeyError: 'wanted'",
        "1 busy",
        "1 stopping",
    ):
        assert part in text
    assert "0 members" in explain_absence("g", 0, [], None)


def test_empty_group_is_explained_with_advice_on_its_name():
    assert "check the group's name" in explain_absence("g", 0, [], None)


@pytest.mark.parametrize(
    ("state", "cause"),
    [
        ("rejected", "rejected by 'where' (compare it with their capabilities)"),
        ("sound", "without an open connection (see the warnings in the log)"),
    ],
)
def test_explanation_names_only_the_cause_that_applies(state, cause):
    text = explain_absence("g", 1, group_in([state], Random(1)), is_wanted)
    assert text == f"no suitable member in group 'g': it has 1 member: 1 {cause}"


def test_busy_member_that_drains_counts_only_as_stopping():
    (member,) = group_in(["draining"], Random(1))
    member.is_suspected = member.is_busy = True
    text = explain_absence("g", 1, [member], None)
    assert text.endswith("1 member: 1 stopping, and only finishing its conversations (start another)")
