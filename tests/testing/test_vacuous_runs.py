"""A run that has tested nothing fails and says why, whereas a sound program passes under any faults."""

import asyncio
import time
from contextlib import nullcontext, suppress
from itertools import count, cycle

import pytest
import trio

import gossipgroups as gg
from gossipgroups.testing import Crash, Partition, Schedule, Start, Wait, history_of

pytestmark = pytest.mark.long

HOSTS = ("alpha", "beta", "gamma")
CRASH = (Crash("alpha"), Wait(3))
BACKENDS = ("asyncio", "trio", "threads")
KINDS = ("single", "shards", "keys")


def job_program(backend, kind, work, *, after=0, **options):
    """Return a program whose job waits `after` seconds, calls `work` with its shard or key, and idles."""
    run, start, arguments = {
        "single": (gg.run_in_one, gg.start_in_one, ()),
        "shards": (gg.run_shards, gg.start_shards, (3,)),
        "keys": (gg.run_keys, gg.start_keys, (gg.KeySet(["a", "b", "c"], count=2),)),
    }[kind]
    sleep = trio.sleep if backend == "trio" else asyncio.sleep

    async def job(*item):
        if after:
            await sleep(after)
        work(*item)
        await sleep(1e6)

    def blocking_job(*values):
        *item, stop = values
        if not stop.wait(after):
            work(*item)
            stop.wait()

    async def program(host):
        async with gg.open_coordinator(host) if backend == "trio" else gg.get_coordinator() as coordinator:
            await coordinator.join_group("workers", create=True)
            await run(coordinator, "workers", *arguments, job, **options)

    def blocking_program(host):
        with gg.get_coordinator() as coordinator:
            coordinator.join_group("workers", create=True).get()
            start(coordinator, "workers", *arguments, blocking_job, **options).get()

    return blocking_program if backend == "threads" else program


def play(program, steps=CRASH, backend="asyncio", within=5, **options):
    Schedule(HOSTS, steps).play(program, backend=backend, always=lambda up: True, within=within, **options)


async def idle(*_):
    await asyncio.Event().wait()


def fail(*item):
    raise ConnectionRefusedError("no database")


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("kind", KINDS)
def test_job_that_always_raises_at_once_fails_the_run(backend, kind):
    with pytest.raises(AssertionError, match="job of 'workers' was not tested, because each") as caught:
        play(job_program(backend, kind, fail), backend=backend)
    assert isinstance(caught.value.__cause__, ConnectionRefusedError)
    assert history_of(caught.value).entries


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("kind", KINDS)
def test_bug_in_a_job_fails_the_run_although_the_job_is_retried(backend, kind):
    with pytest.raises(TypeError, match="has no len"):
        play(job_program(backend, kind, lambda *item: len(None), after=2), backend=backend)


@pytest.mark.parametrize("kind", KINDS)
def test_job_that_recovers_passes(kind):
    calls = count()
    play(job_program("asyncio", kind, lambda *item: next(calls) < 2 and fail()))
    assert next(calls) > 2


@pytest.mark.parametrize(("kind", "poisoned"), [("shards", 0), ("keys", "a")])
def test_job_with_one_failing_part_passes(kind, poisoned):
    failures = []

    def work(item):
        if item == poisoned:
            failures.append(item)
            fail()

    play(job_program("asyncio", kind, work))
    assert len(failures) > 1


def test_program_may_handle_the_exception_of_a_job_that_is_not_retried():
    program = job_program("asyncio", "single", lambda: len(None), retry=False)
    handled = []

    async def careful_program(host):
        try:
            await program(host)
        except TypeError:
            handled.append(host)
        await asyncio.Event().wait()

    play(careful_program)
    assert handled


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("after", "steps"), [(2, CRASH), (20, ())], ids=["soon", "after the recovery"])
def test_job_that_always_raises_after_some_work_fails_the_run(backend, kind, after, steps):
    with pytest.raises(AssertionError, match="each of its runs raised, first ConnectionRefusedError"):
        play(job_program(backend, kind, fail, after=after), steps, backend, within=after)


@pytest.mark.parametrize("within", [0, 3, 4, 5, 8])
def test_job_that_raises_once_passes_whenever_the_play_ends(within):
    calls = count()
    play(job_program("asyncio", "single", lambda: next(calls) or fail(), after=4), (), within=within)
    assert next(calls) > 1


def test_job_that_works_until_a_fault_passes_although_it_raises_ever_after():
    async def job():
        await asyncio.sleep(max(0, 6 - time.monotonic()))
        fail()

    play(program_of(lambda coordinator: gg.run_in_one(coordinator, "workers", job)), (Crash("beta"), Wait(9)))


def program_of(*calls):
    async def program(host):
        async with gg.get_coordinator() as coordinator:
            await coordinator.join_group("workers", create=True)
            await asyncio.gather(*(call(coordinator) for call in calls), idle())

    return program


def call_for(key, **options):
    return lambda coordinator: gg.run_in_one(coordinator, "workers", idle, key=key, **options)


@pytest.mark.parametrize("steps", [(), (*CRASH, Start("alpha"))], ids=["no faults", "all hosts return"])
def test_job_that_never_starts_fails_the_run_beside_one_that_works(steps):
    with pytest.raises(AssertionError, match="job 'large' of 'workers' was not tested, because it never"):
        play(program_of(call_for("small"), call_for("large", min_members=4)), steps)


def test_job_that_needs_longer_than_the_play_to_start_is_awaited():
    play(program_of(call_for("quick"), call_for("slow", majority=gg.Majority(3))), (), within=0)


def test_program_may_give_up_on_a_job():
    async def give_up(coordinator):
        with suppress(TimeoutError):
            await asyncio.wait_for(call_for("large", min_members=4)(coordinator), 2)

    play(program_of(call_for("small"), give_up), ())


def test_endless_series_of_jobs_passes_although_the_latest_have_not_started():
    async def offer_jobs(coordinator):
        for number in count():
            await gg.run_in_one(
                coordinator, "workers", lambda: asyncio.sleep(0), key=f"{coordinator.member_id} {number}"
            )
            await asyncio.sleep(0.5)

    play(program_of(offer_jobs), ())


def test_job_that_raises_only_after_a_fault_causes_a_warning():
    program = job_program("asyncio", "single", fail)

    async def late_program(host):
        await asyncio.sleep(6)
        await program(host)

    with pytest.warns(RuntimeWarning, match="each of its runs raised.*pass a 'ready' check"):
        play(late_program)


def test_job_that_never_starts_fails_a_run_without_faults():
    with pytest.raises(AssertionError, match=r"never started, even without faults.*min_members"):
        play(job_program("asyncio", "single", print, min_members=4), steps=())


def test_faults_may_keep_a_job_from_starting():
    started = []
    program = job_program("asyncio", "single", lambda: started.append(time.time()), majority=gg.Majority(3))
    play(program, steps=(Crash("alpha"), Crash("beta")))
    assert not started


def member_program(url, delays=None, **options):
    async def program(host):
        await asyncio.sleep((delays or {}).get(host, 0))
        async with gg.get_coordinator(url.format(host=host), **options):
            await asyncio.Event().wait()

    return program


@pytest.mark.parametrize("steps", [(), CRASH], ids=["no faults", "crash"])
@pytest.mark.parametrize(
    ("url", "options", "cause"),
    [
        ("gossip://seed-1,seed-2/shop", {}, "seed-1"),
        ("gossip://seed-1,seed-2/shop", {"on_ready": idle}, "alpha, beta, gamma never saw each other"),
        ("gossip:///{host}", {}, "alpha, beta, gamma never saw each other"),
    ],
    ids=["failed start", "endless start", "separate clusters"],
)
def test_run_fails_if_no_cluster_forms(url, options, cause, steps):
    with pytest.raises(AssertionError, match=f"no cluster formed, so nothing was tested: .*{cause}"):
        play(member_program(url, **options), steps, ready=lambda up: True)


@pytest.mark.parametrize(
    ("program", "cause"),
    [
        (member_program("gossip://seed-1/shop"), "no cluster formed"),
        (job_program("asyncio", "single", fail), "job of 'workers' was not tested"),
    ],
    ids=["no cluster", "failing job"],
)
def test_failed_check_names_the_reason_why_nothing_worked(program, cause):
    with pytest.raises(AssertionError, match=f"(?s)does not hold.*likely cause: {cause}"):
        play(program, after_calm=lambda up: False)


def test_crash_of_a_seed_that_has_not_started_causes_only_a_warning():
    program = member_program("gossip://alpha?bind=0.0.0.0:7946", {"alpha": 6})
    with pytest.warns(RuntimeWarning, match="no cluster formed.*pass a 'ready' check"):
        play(program)


def test_cluster_that_forms_after_the_faults_passes():
    program = member_program("gossip://alpha?bind=0.0.0.0:7946", {"alpha": 6})
    play(program, steps=(Partition({"alpha"}), Wait(3)))


def test_one_coordinator_needs_no_peer():
    async def program(host):
        await (member_program("gossip:///shop")(host) if host == "beta" else asyncio.Event().wait())

    play(program)


def test_error_of_the_program_is_not_blamed_on_its_job():
    async def give_up(coordinator):
        raise KeyError("setting")

    with pytest.raises(KeyError) as caught:
        play(program_of(call_for("planner"), give_up), ())
    assert "likely cause" not in "".join(caught.value.__notes__)


@pytest.mark.parametrize(("name", "value"), [("ADVERTISE", "192.168.1.5"), ("KEYS", "/no/such.keys")])
def test_failure_names_the_variables_that_the_programs_have_read(name, value, monkeypatch):
    monkeypatch.setenv(f"GOSSIPGROUPS_{name}", value)
    with pytest.raises(
        (AssertionError, gg.InvalidValue), match=f"programs read GOSSIPGROUPS_{name}, so unset"
    ):
        play(member_program("gossip:///shop"), ())


@pytest.mark.parametrize("is_filled", [False, True])
def test_list_of_keys_may_be_empty_but_must_be_given(is_filled):
    async def serve(coordinator):
        keys = gg.KeySet(count=2)
        call = asyncio.create_task(gg.run_keys(coordinator, "workers", keys, idle))
        await asyncio.sleep(3)
        if is_filled:
            keys.replace([])
        await call

    with nullcontext() if is_filled else pytest.raises(AssertionError, match="fill any KeySet"):
        play(program_of(serve), ())


def test_job_whose_runs_end_at_various_times_after_a_fault_passes():
    """As when a store fences each owner out once another has begun."""
    lifetimes = cycle([6, 0.2, 8])

    async def job():
        await asyncio.sleep(next(lifetimes))
        fail()

    play(
        program_of(lambda coordinator: gg.run_in_one(coordinator, "workers", job)), (Partition(()), Wait(25))
    )
