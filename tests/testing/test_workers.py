"""A host runs several workers. Faults of a program hit one of them, and faults of the machine hit all."""

import asyncio
import socket
import time

import pytest
import trio
from hypothesis import find, given, settings

import gossipgroups as gg
from gossipgroups.testing import (
    Busy,
    Crash,
    Cut,
    Partition,
    Pause,
    Resume,
    Schedule,
    SimulatedNetwork,
    Start,
    Stop,
    Wait,
    history_of,
    rpc,
)
from gossipgroups.testing.history import ProcessChange
from gossipgroups.testing.strategies import ALL_FAULTS, PATIENT, schedules

WORKERS = A1, A2, B1, B2 = ("alpha/1", "alpha/2", "beta/1", "beta/2")
DRAWS = settings(PATIENT, max_examples=60, derandomize=True, database=None)


def ticking_after(*steps):
    """Return the workers that make progress after these steps, and those that are up."""
    ticks, samples = {}, []

    async def program(worker):
        while True:
            await trio.sleep(0.1)
            ticks[worker] = trio.current_time()

    def sample(up):
        samples.append(({worker for worker in ticks if trio.current_time() - ticks[worker] < 0.5}, up))

    spaced = [each for step in steps for each in (step, Wait(1))]
    Schedule(WORKERS, tuple(spaced)).play(program, backend="trio", always=sample, within=0)
    return samples[-1]


@pytest.mark.parametrize(
    ("steps", "halted", "down"),
    [
        ([Crash(A1)], {A1}, {A1}),
        ([Stop(A2)], {A2}, {A2}),
        ([Busy(A1)], {A1}, set()),
        ([Crash("alpha")], {A1, A2}, {A1, A2}),
        ([Stop("alpha")], {A1, A2}, {A1, A2}),
        ([Busy("alpha"), Resume(A2)], {A1}, set()),
        ([Crash(A1, silent=True)], {A1, A2}, {A1, A2}),
        ([Crash("alpha", silent=True), Start(A2)], {A1}, {A1}),
        ([Stop(A1), Start("alpha")], set(), set()),
        ([Pause(A1)], {A1, A2}, set()),
        ([Pause("alpha"), Resume(A2)], set(), set()),
        ([Busy(A1), Pause("alpha"), Resume("alpha")], set(), set()),
        ([Busy(A1), Crash(A2), Start(A2)], {A1}, set()),
        ([Busy(A1), Crash(A1), Start(A1)], set(), set()),
        ([Crash(A1), Pause("alpha"), Start(A1)], {A1, A2}, set()),
    ],
    ids=lambda value: repr(sorted(value) if isinstance(value, set) else value),
)
def test_step_hits_a_worker_or_its_machine(steps, halted, down):
    assert ticking_after(*steps) == (set(WORKERS) - halted, set(WORKERS) - down)


async def idle(worker):
    await trio.sleep_forever()


def failure_of(*steps, **options):
    with pytest.raises(AssertionError) as caught:
        Schedule(WORKERS, steps).play(idle, backend="trio", after_calm=lambda up: False, **options)
    return caught.value


def test_exit_of_a_worker_does_not_resume_its_paused_machine():
    history = history_of(failure_of(Crash(A1), Pause("alpha"), Wait(3), within=0))
    changes = [entry for entry in history.entries if isinstance(entry, ProcessChange)]
    assert [(entry.host, entry.time - history.origin) for entry in changes if entry.change == "resumed"] == [
        (A2, 3)
    ]


def test_failure_is_reported_by_worker(tmp_path):
    page = tmp_path / "failure.html"
    notes = "\n".join(failure_of(Crash("alpha"), Wait(1), Start(A2), within=1, html=page).__notes__)
    assert "alpha/1: crashed\n  alpha/2, beta/1, beta/2: running" in notes
    assert "program crashes" not in notes, "the step implies it"
    assert all(worker in page.read_text("utf-8") for worker in WORKERS)


@pytest.mark.long
@pytest.mark.parametrize("backend", ["asyncio", "trio", "threads"])
def test_workers_share_an_address_and_have_their_own_ids(backend):
    url, seen, addresses = "gossip://alpha,beta", {}, {}

    async def program(worker):
        is_trio = backend == "trio"
        opening = gg.open_coordinator(worker, seeds=["alpha", "beta"]) if is_trio else gg.get_coordinator(url)
        async with opening as coordinator:
            await coordinator.join_group("workers", create=True)
            addresses[worker] = coordinator.node.address.host
            while True:
                members = coordinator.get_members("workers")
                seen[worker] = members if is_trio else await members
                await (trio if is_trio else asyncio).sleep(1)

    def blocking_program(worker):
        assert worker.startswith(f"{socket.gethostname()}/")
        with gg.get_coordinator(url) as coordinator:
            coordinator.join_group("workers", create=True).get()
            addresses[worker] = coordinator.node.address.host
            while True:
                seen[worker] = coordinator.get_members("workers").get()
                time.sleep(1)

    expected = {A1, A2, B2} if backend == "trio" else {"alpha.1-2", "alpha.2-1", "beta.2-1"}
    Schedule(WORKERS, (Crash(A1), Stop(B1), Busy(A2), Wait(2), Start(A1))).play(
        blocking_program if backend == "threads" else program,
        backend=backend,
        after_calm=lambda up: up == {A1, A2, B2} and all(seen[worker] == expected for worker in up),
        within=10,
    )
    assert addresses == {A1: "10.0.0.1", A2: "10.0.0.1", B1: "10.0.0.2", B2: "10.0.0.2"}


@pytest.mark.long
@pytest.mark.parametrize("fault", [Crash("alpha", silent=True), Stop("alpha"), Partition({A1})], ids=str)
def test_job_runs_once_after_a_fault_of_half_of_the_workers(fault):
    running = set()

    async def program(worker):
        async def job():
            running.add(worker)
            try:
                await asyncio.Event().wait()
            finally:
                running.remove(worker)

        async with gg.get_coordinator("gossip://alpha,beta") as coordinator:
            await coordinator.join_group("workers", create=True)
            await gg.run_in_one(coordinator, "workers", job)

    Schedule(WORKERS, (fault, Wait(10))).play(
        program,
        backend="asyncio",
        ready=lambda up: bool(running),
        always=lambda up: len(running) <= 1,
        after_calm=lambda up: len(running) == 1,
        within=30,
    )


def test_workers_can_share_a_listening_port():
    replies = []

    async def program(name):
        def reply(reader, writer):
            writer.write(name.encode())
            writer.close()

        if name != "client":
            async with await asyncio.start_server(reply, "0.0.0.0", 80, reuse_port=True):
                await asyncio.Event().wait()
        while True:
            await asyncio.sleep(1.1)
            reader, writer = await asyncio.open_connection("alpha", 80)
            replies.append((await reader.read()).decode())
            writer.close()

    Schedule((A1, A2, "client"), (Crash(A1),)).play(program, backend="asyncio", sockets=True, within=4.5)
    assert set(replies[:4]) == {A1, A2}
    assert replies[4:] == [A2] * 4


async def test_network_reaches_and_crashes_one_worker(autojump_clock):
    with SimulatedNetwork(hosts=[A1, A2]) as network:
        async with trio.open_nursery() as nursery:
            for worker in (A1, A2):
                nursery.start_soon(network.run, worker, trio.sleep_forever)
            await trio.sleep(1)
            network.crash(A1)
            with pytest.raises(ConnectionRefusedError):
                await rpc.call(A1, int)
            assert await rpc.call(A2, int) == await rpc.call("alpha", int) == 0
            with pytest.raises(gg.InvalidValue, match="nothing to crash at alpha/1"):
                network.crash(A1)
            nursery.cancel_scope.cancel()


def test_workers_that_meet_only_on_their_own_host_have_tested_nothing():
    async def program(worker):
        async with gg.open_coordinator(worker, cluster=worker.partition("/")[0]):
            await trio.sleep_forever()

    Schedule((A1, A2)).play(program, backend="trio", within=0)
    with pytest.raises(AssertionError, match="the coordinators on alpha, beta never saw each other"):
        Schedule(WORKERS).play(program, backend="trio", within=0)


@pytest.mark.parametrize(
    ("schedule", "message"),
    [
        (Schedule(("alpha", A1)), "cannot run both 'alpha' and its worker 'alpha/1'"),
        (Schedule(WORKERS, (Crash("alpha/3", silent=True),)), "unknown host 'alpha/3'"),
    ],
)
def test_wrong_names_are_refused(schedule, message):
    with pytest.raises(gg.InvalidValue, match=message):
        schedule.play(idle, backend="trio")


def default_ids(second_url, *, is_first_open):
    ids = []

    async def program(host):
        async with gg.get_coordinator("gossip:///shop") as first:
            ids.append(first.member_id)
            if is_first_open:
                await open_second()
        await open_second()

    async def open_second():
        async with gg.get_coordinator(second_url) as second:
            ids.append(second.member_id)
            await asyncio.Event().wait()

    Schedule(("alpha",)).play(program, backend="asyncio", within=0)
    return ids


def test_second_coordinator_of_a_process_gets_another_default_id_with_a_warning():
    with pytest.warns(RuntimeWarning, match="a real process gives them all the same"):
        assert default_ids("gossip:///shop", is_first_open=True) == ["alpha-1", "alpha-1-2"]


@pytest.mark.parametrize(("url", "is_first_open"), [("gossip:///shop", False), ("gossip:///bank", True)])
def test_coordinators_that_cannot_conflict_share_the_default_id_as_in_a_real_process(url, is_first_open):
    assert default_ids(url, is_first_open=is_first_open) == ["alpha-1", "alpha-1"]


def drawn_steps(**options):
    steps = set()

    @DRAWS
    @given(schedules(WORKERS, faults=ALL_FAULTS, most=6, **options))
    def collect(schedule):
        faults = [step for step in schedule.steps if isinstance(step, (Crash, Stop, Busy, Pause, Cut))]
        assert len(faults) <= 6
        steps.update(schedule.steps)

    collect()
    return steps


def victims(steps, *kinds):
    return {step.host for step in steps if isinstance(step, kinds)}


@pytest.mark.long
def test_faults_of_machines_are_drawn_for_hosts_and_others_also_for_workers():
    steps = drawn_steps()
    assert victims(steps, Stop, Busy) == {*WORKERS, "alpha", "beta"}
    lost = {step.host for step in steps if isinstance(step, Crash) and step.silent}
    sides = {host for step in steps if isinstance(step, Partition) for host in step.hosts}
    assert lost == sides == victims(steps, Pause) == {"alpha", "beta"}


@pytest.mark.long
@pytest.mark.parametrize(
    ("spare", "hit"), [(["alpha"], {B1, B2, "beta"}), ([A1], {A2, B1, B2, "beta"}), ([A1, B1], {A2, B2})]
)
def test_no_fault_hits_a_spare_worker(spare, hit):
    steps = drawn_steps(spare=spare)
    assert victims(steps, Crash, Stop, Busy, Pause) == hit
    assert {step.host for step in steps if isinstance(step, Crash) and step.silent} <= {"beta"}


def test_pause_needs_a_host_without_spare_workers():
    with pytest.raises(gg.InvalidValue, match="cannot pause, cordon or switch off a host"):
        schedules(WORKERS, faults=[Pause], spare=[A1, B1])


@pytest.mark.long
@pytest.mark.parametrize("hosts", [WORKERS, (A1, B1, B2, "gamma")])
@pytest.mark.parametrize("culprit", ["beta", B2])
def test_fault_of_a_host_shrinks_to_the_first_worker(hosts, culprit):
    has_failed = False

    def fails(schedule):
        nonlocal has_failed
        has_failed |= Stop(culprit) in schedule.steps
        return has_failed and any(isinstance(step, Stop) for step in schedule.steps)

    found = find(schedules(hosts, faults=[Stop]), fails, settings=settings(DRAWS, max_examples=500))
    assert found == Schedule(hosts, (Stop(A1),))
