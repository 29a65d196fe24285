"""A directory that only callbacks keep ends up equal to its group.

GOSSIPGROUPS_DIRECTORIES sets the number of examples for each host in the long form.
"""

import os
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count
from unittest.mock import patch

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

import gossipgroups as gg
from gossipgroups.process.logs import report_error
from gossipgroups.testing import Crash, Off, Schedule, Start, Stop, Wait
from gossipgroups.testing.strategies import ALL_FAULTS, PATIENT, schedules
from tests.conformance.virtual import hosts

NAMES = ("a", "b", "c")
STEP = 0.5
"""Seconds between a program's actions."""
ACTIONS = 20
"""Steps in which a program may add watches and change its capabilities."""
MOVING = "moving"
"""An id that the hosts hand over. Each counts its own steps, so after a restart two may compete for it."""


class PlannedError(Exception):
    pass


@dataclass(frozen=True)
class Keeper:
    """How a directory is kept."""

    is_pair: bool
    """Whether with a join and a leave watch, instead of `watch_group`."""
    step: int | None = None
    """When it is watched. `None` is before the start."""
    is_nested: bool = False
    """Whether another callback adds `watch_group`."""
    join_seconds: float | None = None
    """`None` is a plain function."""
    leave_seconds: float | None = None
    raises: bool = False


class Directory:
    def __init__(self, host, keeper):
        self.host, self.keeper = host, keeper
        self.entries, self.mistakes = {}, []

    def watch(self, coordinator, members):
        keeper = self.keeper
        on_join, on_leave = self.callback(keeper.join_seconds), self.callback(keeper.leave_seconds)

        def on_event(event):
            return (on_leave if isinstance(event, gg.MemberLeftGroup) else on_join)(event)

        def add_watch(event):
            coordinator.unwatch_group("g", add_watch)
            with suppress(gg.CoordinatorClosed):
                coordinator.watch_group("g", on_event)

        if keeper.is_pair:
            self.entries.update(members)
            coordinator.watch_join_group("g", on_join)
            coordinator.watch_leave_group("g", on_leave)
        else:
            coordinator.watch_group("g", add_watch if keeper.is_nested else on_event)

    def callback(self, seconds):
        async def apply_later(event):
            await self.host.sleep(seconds)
            self.apply(event)

        return self.apply if seconds is None else self.host.native(apply_later)

    def apply(self, event):
        known = self.entries.pop(event.member_id, None)
        if isinstance(event, gg.MemberCapabilitiesUpdated):
            is_right = known not in (None, event.capabilities) and known["run"] == event.capabilities["run"]
        else:
            is_right = (known is None) == isinstance(event, gg.MemberJoinedGroup)
        if not is_right or getattr(event, "reason", None) == "unknown":
            self.mistakes.append(f"{event} after {known}")
        if not isinstance(event, gg.MemberLeftGroup):
            self.entries[event.member_id] = event.capabilities
        if self.keeper.raises:
            raise PlannedError

    def check(self, members):
        found = self.entries
        if self.keeper.is_pair:  # which gets no updates
            found, members = ({name: each[name]["run"] for name in each} for each in (found, members))
        assert found == members, self.keeper
        assert not self.mistakes, self.keeper


def read(coordinator):
    """Return the group without waiting, so that no change comes between this and a new watch."""
    try:
        members = coordinator.get_members_with_capabilities("g")
        return members if isinstance(members, dict) else members.get(0)
    except gg.GroupNotCreated, gg.CoordinatorClosed:
        return {}


async def publish(member, wanted, run):
    """Make the members of this run equal to `wanted`."""
    own = {name: found for name, found in read(member.coordinator).items() if found["run"] == run}
    for name in sorted({*own, *wanted}):
        options = {} if name == member.member_id else {"member_id": name}
        with suppress(gg.MemberAlreadyJoined, gg.MemberNotJoined):  # a stopping predecessor may hold the id
            if name not in own:
                await member.join_group("g", wanted[name], create=True, **options)
            elif name not in wanted:
                await member.leave_group("g", name)
            elif own[name] != wanted[name]:
                await member.update_capabilities("g", wanted[name], **options)


def check_directories(host, schedule, keepers, loads, moves):
    directories, groups, published, runs = {}, {}, {}, count()

    async def program(name):
        def watch(coordinator, step=None):
            for directory in mine:
                if directory.keeper.step == step:
                    directory.watch(coordinator, read(coordinator))

        mine = directories[name] = [Directory(host, keeper) for keeper in keepers]
        groups[name] = None
        capabilities = {"run": next(runs), "load": 0}
        published[name], holder = {name: capabilities}, None
        async with host.open(name, watch, seeds=["a", "c"]) as member:
            for step in count():
                watch(member.coordinator, step)
                capabilities["load"] = loads.get(step, capabilities["load"])
                # The load is also the number of hosted members.
                hosted = [f"{name}-{number}" for number in range(capabilities["load"])]
                holder = moves.get(step, holder)
                hosted += [MOVING] * (holder == name)
                published[name] = dict.fromkeys([name, *hosted], capabilities)
                await publish(member, published[name], capabilities["run"])
                with suppress(PlannedError):
                    await host.serve(member, STEP if step < ACTIONS else 4 * STEP)
                if step >= ACTIONS:
                    groups[name] = read(member.coordinator)

    def are_correct(running):
        for name in running:
            assert groups[name] == dict(item for other in running for item in published[other].items())
            for directory in directories[name]:
                directory.check(groups[name])

    def report_unplanned(error):
        if not isinstance(error, PlannedError):
            report_error(error)

    # The callbacks of threads add up.
    slowness = sum((keeper.join_seconds or 0) + (keeper.leave_seconds or 0) for keeper in keepers)
    with patch("gossipgroups.api.callbacks.dispatcher.report_error", report_unplanned):
        host.play(
            schedule,
            program,
            after_calm=are_correct,
            within=30 + (15 + 6 * (len(loads) + len(moves))) * slowness,
        )


@st.composite
def faults_and_restarts(draw):
    """Insert quick restarts of one or two hosts, so that one may start during the other's restart."""
    schedule = draw(schedules(NAMES, faults=ALL_FAULTS, most=4))
    steps, pauses = list(schedule.steps), st.sampled_from([0.01, 0.1, 0.3, 1.0])
    pairs = st.lists(st.sampled_from(NAMES), min_size=1, max_size=2, unique=True)
    for names in draw(st.lists(pairs, min_size=1, max_size=3)):
        restart = [draw(st.sampled_from([Crash(name), Crash(name, True), Stop(name)])) for name in names]
        for name in names:
            restart += [Wait(draw(pauses)), Start(name)]
        position = draw(st.integers(sum(isinstance(step, Off) for step in steps), len(steps)))
        steps[position:position] = restart
    return replace(schedule, steps=tuple(steps))


def keepers(*is_pair):
    steps, seconds = st.none() | st.integers(0, ACTIONS), st.sampled_from([None, 0, 0.05, 0.5, 2])
    flags = st.booleans()
    return st.tuples(
        *(st.builds(Keeper, st.just(each), steps, flags, seconds, seconds, flags) for each in is_pair)
    )


LONG_FORM_EXAMPLES = int(os.environ.get("GOSSIPGROUPS_DIRECTORIES", "6"))
LOADS = st.dictionaries(st.integers(1, ACTIONS), st.integers(0, 2), max_size=6)
MOVES = st.dictionaries(st.integers(0, ACTIONS), st.sampled_from([*NAMES, None]), min_size=2, max_size=8)
OVERLAPPING_RESTARTS = Schedule(
    NAMES, (Crash("a"), Wait(1), Crash("b", silent=True), Wait(0.1), Start("a"), Wait(0.3), Start("b"))
)


@pytest.mark.long
@hosts()
@settings(PATIENT, max_examples=2)
@given(faults_and_restarts(), keepers(True, False), LOADS, MOVES)
@example(OVERLAPPING_RESTARTS, (Keeper(is_pair=True, leave_seconds=0.5),), {}, {1: "a", 2: "b", 3: "c"})
def test_directories_equal_the_group(host, schedule, keepers, loads, moves):
    check_directories(host, schedule, keepers, loads, moves)


@pytest.mark.extended
@pytest.mark.timeout(600 + 10 * LONG_FORM_EXAMPLES)
@hosts()
@settings(PATIENT, max_examples=LONG_FORM_EXAMPLES)
@given(faults_and_restarts(), keepers(True, False, True, False), LOADS, MOVES)
def test_many_directories_equal_the_group(host, schedule, keepers, loads, moves):
    check_directories(host, schedule, keepers, loads, moves)
