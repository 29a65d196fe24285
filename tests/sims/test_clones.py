"""A clone must share no state with its original, or the explorer reports failures that cannot really occur.

`deepcopy` does not copy functions, built-in methods or weak references. A node that stores one of them
therefore gives its clone a reference to whatever is behind it. Use a bound method or a partial instead.
"""

import random
import weakref
from collections import defaultdict
from copy import deepcopy
from dataclasses import replace
from functools import partial

import pytest

from gossipgroups.protocol.ids import CLAIM_GROUPS
from gossipgroups.protocol.keys import PLAIN, Key, KeyRing
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.seal import TaggedSeal
from sims.engine import Watcher
from sims.schedules import Schedule, draw, draw_fleet, replay
from sims.schedules.insiders import copy_of
from sims.schedules.schedule import begin
from sims.schedules.steps import Ask, Fault, Host, Wait
from sims.schedules.world import CONFIG, KEYS
from tests.support.sharing import shared_objects

pytestmark = pytest.mark.usefixtures("untraced")

SHARED_ON_PURPOSE = {
    "a key ring is immutable, and its keys refuse to be copied": lambda node, obj: isinstance(obj, KeyRing),
    "a seal without keys never changes, so all nodes use one": lambda node, obj: isinstance(obj, TaggedSeal),
    "the cookies' keyed hash cannot be deep-copied, and only copies of it are updated": (
        lambda node, obj: obj is node._filter._cookies._keyed
    ),
}
"""Each reason for sharing an object, with a predicate for the objects of a node that it applies to."""

ACTIVITIES = {
    "starting": lambda node: node._start.is_starting,
    "batching": lambda node: node._spreader._batches,
    "delaying updates": lambda node: node._delayed._numbers,
    "converging": lambda node: node._convergence.open,
    "repairing": lambda node: node._reconciler._in_flight_until,
    "holding a job's claims": lambda node: node.state.views[CLAIM_GROUPS[0]],
    "asking": lambda node: node.messenger.asker._calls,
    "answering": lambda node: node.messenger.answerer._cache,
    "suspecting": lambda node: node._detector.suspicions,
    "connecting": lambda node: node.connections,
    "leaving": lambda node: node.state.own.status is Status.LEFT,
}
"""Work that creates objects which an idle node lacks, with a predicate for whether a node is doing it."""

DRAWN_STEPS = 24
"""The number of steps to take of each drawn schedule, which bounds the cost."""


def check_clone(node):
    clone = copy_of(node, random.Random().randbytes)
    accidents = [
        path
        for path, obj in shared_objects(node, clone)
        if not any(applies(node, obj) for applies in SHARED_ON_PURPOSE.values())
    ]
    assert not accidents, "the clone shares these objects with its original:\n" + "\n".join(accidents)


class ActivityCloner(Watcher):
    """Checks a clone of each node at the end of the first turn in which it has each activity."""

    def __init__(self):
        self.checked = defaultdict(set)

    def turned(self, process):
        activities = {name for name, is_active in ACTIVITIES.items() if is_active(process.node)}
        if activities - self.checked[process]:
            check_clone(process.node)
            self.checked[process] |= activities


def test_clone_of_busy_node_shares_nothing_by_accident():
    steps = (
        Fault("load", 0, 20.0),
        Host("join", 1, CLAIM_GROUPS[0], count=3),
        Wait(2.0),
        Ask(0, "red", "hanging"),
        Fault("start", 6),
        Wait(1.0),
        Fault("crash silent", 2),
        Wait(5.0),
        Fault("stop", 3),
        Wait(1.0),
    )
    cloner = ActivityCloner()
    world = begin(Schedule(1, 7, up=6, head_start=2.0, connections=True, grace=True), [cloner], checked=False)
    for step in steps:
        step.take(world)
    assert set().union(*cloner.checked.values()) == set(ACTIVITIES)


@pytest.mark.parametrize("waits_for_peers", [False, True])
@pytest.mark.parametrize("new_key", [Key(bytes(32)), PLAIN], ids=["new key", "plain"])
def test_clone_during_key_rotation_shares_nothing_by_accident(new_key, waits_for_peers):
    world = begin(Schedule(1, 2, up=2, head_start=1.0, sealed=True), checked=False)
    process = world.at(0)
    both_keys = KEYS.add(new_key)
    for ring in (both_keys, both_keys.use(new_key.id), KeyRing([new_key])):
        now = process.clock.read(world.simulation.now)
        process.node.use_keys(ring, now, waits_for_peers=waits_for_peers)
        world.simulation.advance(1.0)
        check_clone(process.node)


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("generate", [partial(draw, large_share=0.0), draw_fleet], ids=["cluster", "fleet"])
def test_clone_during_drawn_schedule_shares_nothing_by_accident(generate, seed):
    schedule = generate(seed)
    world = begin(schedule)
    for number, step in enumerate(schedule.steps[:DRAWN_STEPS]):
        step.take(world)
        slot = world.place(number, world.can_act)
        if slot is not None:
            check_clone(world.at(slot).node)


def test_clone_forwards_batches_by_its_own_live_set():
    """The clone once built a tree from its own live set and indexed the original's, which had shrunk."""
    steps = (
        Fault("jump", 0, 5.0),
        Fault("load", 3, 20.0),
        Wait(2.0),
        Fault("twin", 5),
        Fault("stop", 6),
        Wait(0.02),
    )
    schedule = Schedule(13649052, 7, up=7, groups=("red", "green"), sealed=True, threads=True, steps=steps)
    replay(replace(schedule, connections=True, grace=True, config=CONFIG.but(repair_datagrams=1)))


# The search for shared objects must see through every kind of reference.


class Owner:
    """Holds some state, and refers to it again through the result of `refer`."""

    def __init__(self, refer):
        self.state = set()
        self.reference = refer(self)

    def read(self):
        return self.state


def generator_of(state):
    yield state


def function_with_attribute(state):
    def function():
        pass

    function.state = state
    return function


LEAKS = {
    "closure": lambda owner: lambda: owner.state,
    "default argument": lambda owner: lambda state=owner.state: state,
    "keyword default": lambda owner: lambda *, state=owner.state: state,
    "function attribute": lambda owner: function_with_attribute(owner.state),
    "built-in method": lambda owner: owner.state.add,
    "partial of a built-in method": lambda owner: partial(owner.state.add, 1),
    "default factory": lambda owner: defaultdict(owner.state.copy),
    "weak reference": lambda owner: weakref.ref(owner.state),
    "nested": lambda owner: [{"key": (frozenset([owner.state.add]),)}],
}
"""References that still lead to the original's state after a deep copy."""

COPIED_REFERENCES = {
    "attribute": lambda owner: owner.state,
    "bound method": lambda owner: owner.read,
    "partial": lambda owner: partial(len, owner.state),
    "default factory": lambda owner: defaultdict(partial(set, owner.state)),
}
"""References that lead to the copy's own state."""


@pytest.mark.parametrize("refer", LEAKS.values(), ids=LEAKS)
def test_reference_that_deepcopy_keeps_is_found(refer):
    original = Owner(refer)
    assert shared_objects(original, deepcopy(original))


@pytest.mark.parametrize("refer", COPIED_REFERENCES.values(), ids=COPIED_REFERENCES)
def test_reference_that_deepcopy_replaces_is_not_reported(refer):
    original = Owner(refer)
    assert shared_objects(original, deepcopy(original)) == []


@pytest.mark.parametrize(
    "refer",
    [*COPIED_REFERENCES.values(), lambda owner: generator_of(owner.state)],
    ids=[*COPIED_REFERENCES, "generator"],
)
def test_state_behind_separate_references_is_found(refer):
    owner = Owner(refer)
    [(_, shared)] = shared_objects([owner.state], [refer(owner)])
    assert shared is owner.state
