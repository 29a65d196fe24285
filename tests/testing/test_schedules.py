"""Playing, printing and generating fault schedules for user programs."""

import asyncio
import logging
import os
import random
import re
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import pytest
import trio
from hypothesis import find, given, settings
from hypothesis import strategies as st

import gossipgroups.testing
from gossipgroups import (
    InvalidValue,
    Majority,
    SeedsUnreachable,
    get_coordinator,
    open_coordinator,
    run_in_one,
)
from gossipgroups.testing import (
    BadLines,
    Crash,
    Cut,
    Heal,
    Partition,
    Pause,
    Resume,
    Schedule,
    Start,
    Step,
    Stop,
    Tick,
    Wait,
)
from gossipgroups.testing.cluster import Cluster
from gossipgroups.testing.strategies import FAULTS, schedules
from tests.tiers import defer

HOSTS = ("one", "two", "three")
Backend = Literal["trio", "asyncio"]
BACKENDS: tuple[Backend, ...] = ("trio", "asyncio")


class Group:
    """A test program that exposes each host's view of a group."""

    def __init__(self, backend: Backend) -> None:
        self.program = self.in_trio if backend == "trio" else self.in_asyncio
        self.seen: dict[str, Callable[[], object]] = {}
        self.starts = 0

    async def in_trio(self, host: str) -> None:
        self.starts += 1
        async with open_coordinator(host, bind="0.0.0.0:7946", seeds=HOSTS) as coordinator:
            await coordinator.join_group("g", create=True)
            self.seen[host] = lambda: coordinator.get_members("g")
            try:
                await trio.sleep_forever()
            finally:
                del self.seen[host]

    async def in_asyncio(self, host: str) -> None:
        self.starts += 1
        seeds = ",".join(f"{seed}:7946" for seed in HOSTS)
        async with get_coordinator(f"gossip://{seeds}?bind=0.0.0.0:7946", host) as coordinator:
            await coordinator.join_group("g", create=True)
            self.seen[host] = lambda: coordinator.get_members("g").get()
            try:
                await asyncio.Event().wait()
            finally:
                del self.seen[host]

    def everybody_sees_all(self, up: frozenset[str]) -> bool:
        return self.seen.keys() == up and all(get_members() == up for get_members in self.seen.values())


STEPS = (
    Crash("one"),
    Wait(0.1),
    Pause("two"),
    Partition(frozenset({"two"})),
    Wait(5.0),
    Start("one"),
    Resume("two"),
    Heal(),
    Cut("one", "three"),
    BadLines(loss=0.1, latency=0.05),
    Stop("three"),
    Wait(20.0),
    Crash("two", silent=True),
    Start("three"),
)


@pytest.mark.parametrize("steps", [STEPS, (Partition(frozenset()),)], ids=["all", "empty partition"])
def test_pasted_schedule_is_equal_and_hashable(steps):
    pasted = eval(repr(Schedule(list(HOSTS), list(steps))), dict(vars(gossipgroups.testing)))  # noqa: S307
    assert {pasted} == {Schedule(HOSTS, steps)}


def test_partition_rejects_a_bare_host_name():
    with pytest.raises(InvalidValue, match="must be a set of hosts, got 'one'"):
        Partition("one")


@pytest.mark.long
@pytest.mark.parametrize("backend", BACKENDS)
def test_cluster_recovers_from_every_step_type(backend: Backend) -> None:
    group = Group(backend)
    Schedule(HOSTS, STEPS, seed=1).play(
        group.program, backend=backend, after_calm=group.everybody_sees_all, within=30
    )
    assert group.starts == 5


@pytest.mark.long
@pytest.mark.parametrize("backend", BACKENDS)
def test_always_check_runs_between_steps(backend: Backend) -> None:
    group = Group(backend)
    with pytest.raises(AssertionError, match="everybody_sees_all does not hold") as caught:
        Schedule(HOSTS, (Wait(1.0), Crash("one", silent=True), Wait(5.0))).play(
            group.program, backend=backend, always=group.everybody_sees_all
        )
    history = "\n".join(caught.value.__notes__)
    assert "1.000 s  Crash('one', silent=True)" in history
    assert "faults cleared" not in history


@pytest.mark.long
def test_check_can_fail_by_assertion() -> None:
    def two_are_up(up: frozenset[str]) -> None:
        assert len(up) == 2, f"{len(up)} are up"

    Schedule(HOSTS, (Crash("one"),)).play(Group("trio").program, after_calm=two_are_up)
    with pytest.raises(AssertionError, match="3 are up") as caught:
        Schedule(HOSTS).play(Group("trio").program, after_calm=two_are_up, within=1)
    assert "the check still failed 1 s after the faults were cleared" in caught.value.__notes__


@pytest.mark.parametrize("backend", BACKENDS)
def test_program_or_callback_exception_fails_the_test(backend: Backend, monkeypatch) -> None:
    monkeypatch.setattr(logging.getLogger("gossipgroups"), "disabled", True)  # as `dictConfig` does

    def fail(event: object) -> None:
        raise KeyError("in a callback")

    async def in_trio(host: str) -> None:
        async with open_coordinator(host, bind="0.0.0.0:7946", seeds=HOSTS) as coordinator:
            coordinator.watch_join_group("g", fail)
            await coordinator.join_group("g", create=True)
            await trio.sleep_forever()

    async def in_asyncio(host: str) -> None:
        async with get_coordinator("gossip://one,two?bind=0.0.0.0:7946", host) as coordinator:
            coordinator.watch_join_group("g", fail)
            await coordinator.join_group("g", create=True)
            await asyncio.Event().wait()

    async def failing_program(host: str) -> None:
        raise KeyError("in the program")

    logger = logging.getLogger("gossipgroups")
    before = (list(logger.handlers), logging.Logger.handle)
    with pytest.raises(KeyError, match="in a callback"):
        Schedule(HOSTS).play(in_trio if backend == "trio" else in_asyncio, backend=backend)
    with pytest.raises(KeyError, match="in the program"):
        Schedule(HOSTS).play(failing_program, backend=backend)
    assert (logger.handlers, logging.Logger.handle) == before, "a failed play has left logging changed"


@pytest.mark.long
@pytest.mark.parametrize("paused_after", [1.0, 9.9, 19.9])
def test_pause_during_startup_joins_or_raises_seeds_unreachable(
    paused_after: float,
) -> None:
    group = Group("asyncio")

    async def program(host: str) -> None:
        while True:
            with suppress(SeedsUnreachable):
                await group.program(host)

    steps = (Partition(frozenset({"one"})), Start("one"), Wait(paused_after), Pause("one"), Wait(60.0))
    Schedule(HOSTS, (Crash("one"), *steps)).play(
        program, backend="asyncio", after_calm=group.everybody_sees_all, within=30
    )


def test_unknown_backend_is_rejected() -> None:
    with pytest.raises(InvalidValue, match="'curio'"):
        Schedule(HOSTS).play(Group("trio").program, backend="curio")  # type: ignore[arg-type]


@dataclass(frozen=True, repr=False)
class Submit(Step):
    """A custom step."""

    host: str
    urgent: bool = False

    def take(self, cluster: Cluster) -> bool:
        return self.host in cluster.up


@pytest.mark.long
@given(schedules(HOSTS, also=st.builds(Submit, st.sampled_from(HOSTS), st.booleans())))
def test_schedule_repr_round_trips(schedule: Schedule) -> None:
    names = {**vars(gossipgroups.testing), "Submit": Submit}
    assert eval(repr(schedule), names) == schedule  # noqa: S307


@given(schedules(HOSTS, faults=[Crash, Pause], spare=["one"], most=3))
def test_schedules_contain_only_requested_faults_and_recoveries(schedule: Schedule) -> None:
    steps = [step for step in schedule.steps if not isinstance(step, Wait | Tick)]
    assert sum(isinstance(step, Crash | Pause) for step in steps) <= 3
    for step in steps:
        assert isinstance(step, Crash | Start | Pause | Resume)
        assert step.host != "one"


def test_single_fault_schedules_can_include_a_restart() -> None:
    def restarts(schedule: Schedule) -> bool:
        return {Stop, Start} <= {type(step) for step in schedule.steps}

    assert find(schedules(HOSTS, most=1), restarts).steps == (Stop("one"), Start("one"))


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("index", [0, 1])
def test_steps_fall_between_round_times_and_shrink_to_the_fewest_digits(index: int) -> None:
    def delay(schedule: Schedule) -> float:
        """Return the wait before the first fault, or before the second."""
        text = repr(schedule).split("Stop")
        waits = re.findall(r"Wait\((.*)\)", text[index]) if len(text) > index + 1 else []
        return float(waits[0]) if waits else 0

    def is_between_round_times(schedule: Schedule) -> bool:
        """Only the hundredths count, so that dropping the later digits never changes the answer."""
        hundredths = f"{delay(schedule):.4f}"[-3]
        return hundredths in "234567"

    strategy = schedules(HOSTS, faults=[Stop], most=2)
    found = find(strategy, is_between_round_times, random=random.Random(0))
    assert delay(found) == round(delay(found), 2)


@pytest.mark.parametrize(
    ("arguments", "word"),
    [
        ({"hosts": "alpha"}, "a list of names"),
        ({"hosts": ["one"], "spare": ["one"]}, "at least one"),
        ({"hosts": HOSTS, "spare": ["four"]}, "'four'"),
        ({"hosts": HOSTS, "faults": ["Crash"]}, "fault classes"),
        ({"hosts": HOSTS, "faults": Crash}, "fault classes"),
        ({"hosts": HOSTS, "faults": [Wait]}, "fault classes"),
        ({"hosts": HOSTS, "faults": []}, "without faults"),
        ({"hosts": HOSTS, "also": [Wait(1)]}, "a hypothesis strategy"),
    ],
)
def test_schedules_rejects_invalid_arguments(arguments: dict[str, Any], word: str) -> None:
    with pytest.raises(InvalidValue, match=word):
        find(schedules(**arguments), lambda schedule: True)


@pytest.mark.long
def test_step_with_unknown_host_is_rejected() -> None:
    with pytest.raises(InvalidValue, match="unknown host 'four'; choose from one, two, three"):
        Schedule(HOSTS, (Crash("four"),)).play(Group("trio").program)


@pytest.mark.long
def test_async_checks_and_steps_are_rejected() -> None:
    async def check(up: frozenset[str]) -> bool:
        return False

    @dataclass(frozen=True, repr=False)
    class Async(Step):
        async def take(self, cluster: Cluster) -> bool:  # type: ignore[override]
            return True

    with pytest.raises(InvalidValue, match="check is async"):
        Schedule(HOSTS, (Wait(1.0),)).play(Group("trio").program, always=check)
    with pytest.raises(InvalidValue, match="check is async"):
        Schedule(HOSTS).play(Group("trio").program, after_calm=check)
    with pytest.raises(InvalidValue, match=r"Async\.take is async"):
        Schedule(HOSTS, (Async(),)).play(Group("trio").program)


def test_wrong_backend_gives_a_helpful_error() -> None:
    with pytest.raises(InvalidValue, match="open_coordinator requires trio"):
        Schedule(HOSTS).play(Group("trio").program, backend="asyncio")
    with pytest.raises(RuntimeError) as caught:
        Schedule(HOSTS).play(asyncio_program, backend="trio")
    assert 'for an asyncio program, pass backend="asyncio"' in caught.value.__notes__


async def asyncio_program(host: str) -> None:
    await asyncio.sleep(1)


@pytest.mark.long
@pytest.mark.parametrize("backend", BACKENDS)
def test_crashed_program_exits_before_the_next_step(backend: Backend) -> None:
    group = Group(backend)

    def no_crashed_program_is_left(up: frozenset[str]) -> bool:
        return group.seen.keys() <= up

    steps = (Crash("one"), Wait(0.1), Start("one"), Wait(5.0), Crash("two", silent=True), Wait(1.0))
    Schedule(HOSTS, steps).play(
        group.program,
        backend=backend,
        always=no_crashed_program_is_left,
        after_calm=group.everybody_sees_all,
        within=30,
    )


@pytest.mark.long
@pytest.mark.parametrize("backend", BACKENDS)
def test_immediate_restart_can_rebind_the_port(backend: Backend) -> None:
    group = Group(backend)
    steps = (Stop("one"), Start("one"), Stop("one"), Start("one"), Crash("two"), Start("two"))
    Schedule(HOSTS, steps).play(
        group.program, backend=backend, after_calm=group.everybody_sees_all, within=30
    )


PRINTED = """
from gossipgroups.testing import *
from tests.testing.test_schedules import Group
import trio

group, seen = Group("{backend}"), []
schedule = {schedule}
schedule.play(group.program, backend="{backend}", within=5, always=lambda up: seen.append(
    (trio.current_time(), sorted(up), {{host: sorted(see()) for host, see in group.seen.items()}})
))
print(seen)
"""


@pytest.mark.long
@pytest.mark.parametrize("backend", defer(BACKENDS, to="extended", keep=["trio"]))
def test_printed_schedule_is_reproducible_across_processes(backend: Backend) -> None:
    source = PRINTED.format(backend=backend, schedule=repr(Schedule(HOSTS, STEPS, seed=3)))
    outputs = {
        subprocess.run(
            [sys.executable, "-c", source],
            env={**os.environ, "PYTHONHASHSEED": str(hash_seed)},
            cwd=Path(__file__).parents[2],
            check=True,
            capture_output=True,
            text=True,
        ).stdout
        for hash_seed in (1, 2)
    }
    assert len(outputs) == 1


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("kind", defer(FAULTS, to="extended", keep=[Crash]))
def test_shrinking_removes_irrelevant_steps(kind: type[Step]) -> None:
    found = find(
        schedules(HOSTS),
        lambda schedule: sum(isinstance(step, kind) for step in schedule.steps) >= 2,
        settings=settings(database=None, max_examples=1000),
        random=random.Random(1),
    )
    assert [type(step) for step in found.steps] == [kind, kind]


def sleep_for(backend: Backend, seconds: Callable[[str], float]):
    return lambda host: (trio if backend == "trio" else asyncio).sleep(seconds(host))


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize(
    ("check", "lifetimes", "unchecked"),
    [
        ("always", (0, 0, 99), "one, two"),
        ("after_calm", (99, 0, 99), "two"),
        ("after_calm", (6, 6, 7), "one, two, three"),
    ],
)
def test_program_that_exits_before_it_is_checked_causes_a_warning(backend, check, lifetimes, unchecked):
    program = sleep_for(backend, dict(zip(HOSTS, lifetimes, strict=True)).__getitem__)
    with pytest.warns(RuntimeWarning, match=f"did not cover {unchecked}, where") as caught:
        Schedule(HOSTS).play(program, backend=backend, within=5, **{check: lambda up: True})
    assert caught[0].filename == __file__


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("check", ["always", "after_calm"])
def test_run_fails_if_every_program_exits_before_the_first_step(backend, check):
    program = sleep_for(backend, lambda host: 0)
    with pytest.raises(AssertionError, match="nothing was tested: the checks did not cover one, two, three"):
        Schedule(HOSTS).play(program, backend=backend, within=5, **{check: lambda up: True})


def test_final_check_still_judges_programs_that_exit_at_once():
    with pytest.warns(RuntimeWarning, match="did not cover one, two, three"):
        Schedule(HOSTS).play(
            sleep_for("trio", lambda host: 0), always=lambda up: True, final=lambda up: not up, within=1
        )


def test_expected_exits_cause_no_warning() -> None:
    Schedule(HOSTS).play(sleep_for("trio", lambda host: 0), within=5)
    Schedule(HOSTS).play(sleep_for("trio", lambda host: 7), always=lambda up: True, within=5)
    Schedule(HOSTS, (Crash("one"), Stop("two"))).play(
        sleep_for("trio", lambda host: 7), after_calm=lambda up: not up, within=5
    )


@pytest.mark.long
def test_steps_wait_until_the_first_majority_lease() -> None:
    running, at_first_step = set(), []

    async def program(host: str) -> None:
        async def job() -> None:
            running.add(host)
            await trio.sleep_forever()

        async with open_coordinator(host, bind="0.0.0.0:7946", seeds=HOSTS) as coordinator:
            await coordinator.join_group("g", create=True)
            await run_in_one(coordinator, "g", job, majority=Majority(of=3))

    class Look(Step):
        def take(self, cluster: Cluster) -> None:
            at_first_step.append(len(running))

    Schedule(HOSTS, (Look(),)).play(program, within=0)
    Schedule(HOSTS, (Look(),)).play(program, within=0, ready=lambda up: running, always=lambda up: running)
    assert at_first_step == [0, 1]


def test_ready_check_that_never_passes_fails_before_any_step() -> None:
    def has_leader(up: frozenset[str]) -> None:
        raise AssertionError("no leader")

    with pytest.raises(AssertionError, match="no leader") as caught:
        Schedule(HOSTS, (Crash("one"),)).play(Group("trio").program, ready=has_leader, ready_within=2)
    advice, history, *_ = caught.value.__notes__
    assert "the 'ready' check still failed 7 s after the start" in advice
    assert "7.000 s  FAILED: AssertionError: no leader" in history
    assert "Crash" not in history


@pytest.mark.parametrize("seconds", [-1, float("inf"), float("nan"), None])
def test_wait_for_readiness_must_be_bounded(seconds: float) -> None:
    with pytest.raises(InvalidValue, match="'ready_within' must be a finite number"):
        Schedule(HOSTS).play(Group("trio").program, ready=lambda up: False, ready_within=seconds)


def test_seed_determines_the_random_module_only_during_play() -> None:
    drawn = []

    async def program(host: str) -> None:
        drawn.append(random.random())

    for seed in (1, 1, 2):
        random.random()
        state = random.getstate()
        Schedule(("one",), seed=seed).play(program, within=0)
        assert random.getstate() == state
    assert drawn[0] == drawn[1] != drawn[2]
