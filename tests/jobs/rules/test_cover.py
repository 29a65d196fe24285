"""A member with a penalty covers for a failing peer that holds up shards which it could run itself."""

from math import inf

import pytest

from gossipgroups.jobs.rules.cover import HOLD_UP_TIME, Cover
from tests.jobs.rules.stepping import SHARDS, peer

POISONED, OWN, HEALTHY, ANOTHER = 0b0001, 0b0010, 0b0100, 0b1000


def failing(**fields):
    return peer(SHARDS, **{"penalty": 1} | fields)


def after_waiting(other, raised=POISONED, running=OWN):
    cover = Cover()
    for now in 0.0, HOLD_UP_TIME:
        cover.step([other], raised, running, now)
    return cover


def test_cover_begins_at_its_deadline():
    cover, others = Cover(), [failing(waiting=HEALTHY)]
    cover.step(others, POISONED, OWN, 5.0)
    assert (cover.is_active, cover.deadline) == (False, 5.0 + HOLD_UP_TIME)
    cover.step(others, POISONED, OWN, cover.deadline)
    assert (cover.is_active, cover.deadline) == (True, inf)


def test_deadline_is_that_of_the_peer_that_has_waited_longest():
    cover, first = Cover(), failing(waiting=HEALTHY)
    cover.step([first], POISONED, OWN, 5.0)
    cover.step([first, failing(name=b"second", waiting=ANOTHER)], POISONED, OWN, 5.5)
    assert cover.deadline == 5.0 + HOLD_UP_TIME


@pytest.mark.parametrize(
    ("other", "raised", "running"),
    [
        pytest.param(failing(waiting=POISONED), POISONED, OWN, id="the shard has raised here too"),
        pytest.param(failing(), POISONED, OWN, id="the peer waits for nothing"),
        pytest.param(failing(waiting=HEALTHY, running=ANOTHER), POISONED, OWN, id="the peer works too"),
        pytest.param(failing(waiting=HEALTHY, penalty=0), POISONED, OWN, id="the peer has no penalty"),
        pytest.param(failing(waiting=HEALTHY, is_candidate=False), POISONED, OWN, id="the peer has no call"),
        pytest.param(failing(waiting=HEALTHY), 0, OWN, id="this node has no penalty"),
        pytest.param(failing(waiting=HEALTHY), POISONED, 0, id="this node runs nothing"),
        pytest.param(failing(waiting=HEALTHY), POISONED, POISONED, id="this node only retries"),
    ],
)
def test_no_cover_if(other, raised, running):
    cover = after_waiting(other, raised, running)
    assert (cover.is_active, cover.deadline) == (False, inf)


def test_short_waits_do_not_add_up():
    cover = Cover()
    for number in range(10):
        cover.step([failing(waiting=0 if number % 2 else HEALTHY)], POISONED, OWN, number * HOLD_UP_TIME)
        assert not cover.is_active


@pytest.mark.parametrize("running", [0, HEALTHY])
def test_cover_continues_after_the_peer_has_given_up_a_shard(running):
    cover = after_waiting(failing(waiting=HEALTHY | ANOTHER))
    cover.step([failing(running=running)], POISONED, OWN | ANOTHER, 100.0)
    assert cover.is_active


@pytest.mark.parametrize(
    ("others", "raised", "running"),
    [
        pytest.param([failing(penalty=0)], POISONED, OWN, id="the peer's penalty ends"),
        pytest.param([], POISONED, OWN, id="the peer is gone"),
        pytest.param([failing(running=HEALTHY)], POISONED, OWN, id="the peer starts the shard"),
        pytest.param([failing()], POISONED | ANOTHER, OWN, id="another shard raises here"),
        pytest.param([failing()], 0, OWN, id="this node's penalty ends"),
        pytest.param([failing()], POISONED, 0, id="this node runs nothing"),
    ],
)
def test_cover_ends_if(others, raised, running):
    cover = after_waiting(failing(waiting=HEALTHY))
    assert cover.is_active
    cover.step(others, raised, running, 2 * HOLD_UP_TIME)
    assert not cover.is_active
