"""Threads and pools that a simulated program uses stay off the real network."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool

import anyio.to_thread
import pytest
import trio

from gossipgroups import InvalidValue, get_coordinator
from gossipgroups.testing import Schedule, SimulatedNetwork


def try_to_start(_=None):
    try:
        with get_coordinator("gossip://127.0.0.1:9?bind=127.0.0.1:0&start_alone=true&join_timeout=0.01", "a"):
            return "started"
    except InvalidValue as error:
        return "refused" if "simulated network" in str(error) else error


def in_a_thread(function=try_to_start):
    results = []
    thread = threading.Thread(target=lambda: results.append(function()))
    thread.start()
    thread.join()
    return results[0]


def in_an_initialiser():
    results = []
    with ThreadPoolExecutor(initializer=lambda: results.append(try_to_start())) as pool:
        pool.submit(int).result()
    return results[0]


def in_another_event_loop():
    async def start():
        with pytest.raises(InvalidValue, match="not inside"):
            await get_coordinator("gossip://127.0.0.1:9?bind=127.0.0.1:0&join_timeout=0.01").__aenter__()
        return "refused"

    return in_a_thread(lambda: asyncio.run(start()))


def result_in_program(function, backend="trio"):
    results = []

    async def program(host):
        results.append(function())
        await (trio if backend == "trio" else asyncio).sleep(100)

    Schedule(("alpha",)).play(program, backend=backend, within=0)
    return results[0]


@pytest.mark.parametrize("backend", ["trio", "asyncio"])
@pytest.mark.parametrize(
    "start", [in_a_thread, lambda: in_a_thread(in_a_thread), in_an_initialiser, in_another_event_loop]
)
def test_thread_of_an_async_program_cannot_start_a_coordinator(start, backend):
    assert result_in_program(start, backend) == "refused"


@pytest.mark.long
@pytest.mark.parametrize("is_warm", [False, True])
@pytest.mark.parametrize(
    ("kind", "run"),
    [
        (ThreadPoolExecutor, lambda pool: pool.submit(try_to_start).result()),
        (ThreadPoolExecutor, lambda pool: next(pool.map(try_to_start, [1]))),
        (ThreadPool, lambda pool: pool.apply(try_to_start)),
        (ThreadPool, lambda pool: pool.map(func=try_to_start, iterable=[1])[0]),
    ],
)
def test_pool_uses_the_network_of_each_caller(kind, run, is_warm):
    with kind(1) if is_warm else result_in_program(lambda: kind(1)) as pool:
        if is_warm:
            assert run(pool) == "started"
        assert result_in_program(lambda: run(pool)) == "refused"
        assert run(pool) == "started"


@pytest.mark.parametrize("to_thread", [trio.to_thread, anyio.to_thread])
async def test_worker_thread_uses_the_network_of_each_caller(to_thread):
    with SimulatedNetwork():
        assert await to_thread.run_sync(try_to_start) == "refused"
    assert await to_thread.run_sync(try_to_start) == "started"


def test_thread_that_outlives_its_test_stays_off_the_real_network():
    ended, results = threading.Event(), []
    thread = threading.Thread(target=lambda: (ended.wait(), results.append(in_a_thread())))
    result_in_program(lambda: thread.start())  # noqa: PLW0108 - looked up inside the simulation
    ended.set()
    thread.join()
    assert results == ["refused"]
    assert in_a_thread() == "started"


def test_pool_function_that_outlives_its_test_stays_off_the_real_network():
    ended = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(ended.wait)
        with SimulatedNetwork():
            result = pool.submit(in_a_thread)
        ended.set()
    assert result.result() == "refused"


async def test_program_outside_the_block_of_its_network_stays_off_the_real_one():
    async def program():
        return in_a_thread()

    assert await SimulatedNetwork(hosts=["alpha"]).run("alpha", program) == "refused"
