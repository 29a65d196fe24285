"""Nothing that a program does outside the simulation passes silently, and a failure shows what it did."""

import asyncio
import contextlib
import logging
import os
import signal
import socket
import sys
import threading
import time
import traceback
import types
import warnings
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
import trio
from hypothesis import event, given, note, settings
from hypothesis import strategies as st

from gossipgroups.testing import Crash, Partition, Schedule, SimulatedNetwork, Wait, rpc, strategies

HOSTS = ("alpha", "beta")


async def idle(host):
    await asyncio.Event().wait()


@pytest.fixture
def grpc(monkeypatch):
    """A stand-in for grpcio, whose functions belong to that module and must not be reached."""
    module = types.ModuleType("grpc")
    function = types.FunctionType((lambda *args: 1 / 0).__code__, vars(module))
    module.insecure_channel = module.secure_channel = module.server = function
    monkeypatch.setitem(sys.modules, "grpc", module)
    return module


def report_of(schedule, program, **options):
    with pytest.raises(AssertionError) as failure:
        schedule.play(program, within=3, after_calm=lambda up: False, **options)
    return "\n".join(failure.value.__notes__)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_caught_use_of_a_real_socket_warns(backend):
    async def program(host):
        with contextlib.suppress(BaseException):
            if backend == "asyncio":
                await asyncio.open_connection(*address)
            else:
                await (await trio.open_tcp_stream(*address)).aclose()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        with pytest.raises(RuntimeWarning, match="sockets=True"):  # warnings are errors here
            Schedule(HOSTS).play(program, backend=backend, within=1)


def test_real_server_on_loopback_works_with_a_filter():
    async def program(host):
        await asyncio.to_thread(lambda: socket.create_connection(listener.getsockname()).close())

    with socket.create_server(("127.0.0.1", 0)) as listener, warnings.catch_warnings():
        warnings.filterwarnings("ignore", "the program uses a real socket", RuntimeWarning)
        Schedule(HOSTS[:1]).play(program, backend="asyncio", within=1)
        listener.accept()[0].close()


@pytest.mark.skipif(sys.platform != "linux", reason="needs a second loopback address")
@pytest.mark.parametrize("target", ["127.0.0.77", "server"])
@pytest.mark.parametrize("caller", ["program", "thread", "test"])
async def test_real_socket_never_reaches_a_simulated_host(target, caller, autojump_clock):
    errors = []

    def call():
        with socket.socket(type=socket.SOCK_DGRAM) as udp:
            for attempt in (lambda: socket.create_connection(address), lambda: udp.sendto(b"", address)):
                with pytest.raises(OSError, match="cannot reach the simulated host") as error:
                    attempt()
                errors.append(error)

    async def program():
        if caller == "thread":
            (thread := threading.Thread(target=call)).start()
            thread.join()
        else:
            call()

    with socket.create_server(("127.0.0.77", 0)) as listener:
        address = target, listener.getsockname()[1]
        with SimulatedNetwork(hosts=["client"]) as network:
            network.name("server", "127.0.0.77")
            with pytest.warns(RuntimeWarning, match="sockets=True"):
                await (program() if caller == "test" else network.run("client", program))
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()
    assert len(errors) == 2


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGABRT])
def test_signal_handlers_do_not_outlive_the_schedule(number):
    received, before = [], signal.getsignal(number)

    async def program(host):
        signal.signal(number, lambda *_: received.append(host))
        signal.raise_signal(number)
        await asyncio.sleep(1)  # it ends before the stop, which would call the handler again

    Schedule(HOSTS).play(program, backend="asyncio", within=1)
    assert sorted(received) == list(HOSTS)
    assert signal.getsignal(number) == before


async def test_signal_from_the_test_reaches_its_program(autojump_clock):
    async def program(task_status):
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            task_status.started()
            received.append(await anext(signals))

    received = []
    with SimulatedNetwork(hosts=HOSTS) as network:
        async with trio.open_nursery() as nursery:
            await nursery.start(network.run, "alpha", program)
            signal.raise_signal(signal.SIGTERM)
    assert received == [signal.SIGTERM]


@pytest.mark.long
@pytest.mark.parametrize("autospec", [None, True])
@pytest.mark.parametrize(
    ("target", "call"),
    [
        ("socket.socket.connect", lambda sock: sock.connect(("beta", 80))),
        ("socket.socket.sendto", lambda sock: sock.sendto(b"", ("beta", 80))),
        ("os.kill", lambda sock: os.kill(os.getpid(), signal.SIGTERM)),
        ("signal.raise_signal", lambda sock: signal.raise_signal(signal.SIGTERM)),
        ("grpc.insecure_channel", lambda sock: sys.modules["grpc"].insecure_channel("beta:50051")),
    ],
)
def test_mock_of_a_guarded_function_is_called(target, call, autospec, grpc):
    async def program(host):
        with socket.socket() as sock:
            call(sock)
        await asyncio.sleep(0.5)
        survivors.append(host)
        await idle(host)

    survivors = []
    with mock.patch(target, autospec=autospec) as mocked:
        Schedule(HOSTS).play(program, backend="asyncio", within=1)
    assert mocked.call_count == 2
    assert sorted(survivors) == list(HOSTS)


@pytest.mark.parametrize("in_thread", [False, True])
@pytest.mark.parametrize(("module", "name"), [(os, "kill"), (signal, "raise_signal")])
def test_signal_that_a_spy_passes_on_reaches_only_its_program(module, name, in_thread):
    async def program(host):
        signal.signal(signal.SIGTERM, lambda *_: received.append(host))
        if name == "kill":
            os.kill(os.getpid(), signal.SIGTERM)
        else:
            signal.raise_signal(signal.SIGTERM)
        await asyncio.sleep(1)  # it ends before the stop, which would call the handler again

    def play():
        Schedule(HOSTS).play(program, backend="asyncio", within=1)

    received = []
    with mock.patch.object(module, name, wraps=getattr(module, name)) as spy, ThreadPoolExecutor() as pool:
        if in_thread:
            pool.submit(play).result()
        else:
            play()
    assert spy.call_count == 2
    assert sorted(received) == list(HOSTS)


async def test_wrapped_connect_that_cannot_resolve_a_simulated_host_warns(monkeypatch, autojump_clock):
    def connect(sock, address):
        raise socket.gaierror  # as the real method would

    async def program():
        with socket.socket() as sock, pytest.raises(OSError, match="cannot reach the simulated host"):
            sock.connect(("beta", 80))

    monkeypatch.setattr(socket.socket, "connect", connect)
    with SimulatedNetwork(hosts=HOSTS) as network, pytest.warns(RuntimeWarning, match="sockets=True"):
        await network.run("alpha", program)


@pytest.mark.skipif(sys.platform != "linux", reason="needs a second loopback address")
async def test_connect_that_another_library_has_wrapped_is_still_guarded(monkeypatch, autojump_clock):
    async def program():
        with pytest.raises(OSError, match="cannot reach the simulated host"):
            socket.create_connection(listener.getsockname())

    connect = socket.socket.connect
    monkeypatch.setattr(socket.socket, "connect", lambda sock, address: connect(sock, address))  # noqa: PLW0108
    with socket.create_server(("127.0.0.77", 0)) as listener, SimulatedNetwork(hosts=["client"]) as network:
        network.name("server", "127.0.0.77")
        with pytest.warns(RuntimeWarning, match="sockets=True"):
            await network.run("client", program)


def test_blocking_program_that_retries_with_grpcio_warns(grpc):
    def worker(host):
        with contextlib.suppress(Exception):
            grpc.insecure_channel("dns:///beta:50051")

    with pytest.warns(RuntimeWarning, match="cannot reach the simulated host beta"):
        Schedule(HOSTS).play(worker, backend="threads", within=1)


@pytest.mark.parametrize("backend", ["asyncio", "threads"])
def test_report_has_the_programs_warnings_and_a_dead_program_logs_nothing(backend, caplog):
    logger = logging.getLogger("shop")

    @contextlib.contextmanager
    def logged():
        logger.warning("retrying the %s", "order", exc_info=ValueError("no stock"))
        try:
            yield
        except BaseException as error:
            logger.warning("ended by %s", type(error).__name__)
            raise

    async def agent(host):
        with logged():
            await idle(host)

    def worker(host):
        with logged():
            time.sleep(1000)

    report = report_of(
        Schedule(HOSTS, (Crash("alpha"),)), worker if backend == "threads" else agent, backend=backend
    )
    assert "-5.000 s  beta warns: retrying the order: ValueError: no stock" in report
    assert "PYTHONHASHSEED" in report
    assert "Killed" not in caplog.text


def test_report_has_failed_calls():
    async def program(host):
        await trio.sleep(6)
        with trio.move_on_after(1):
            await rpc.call("beta", int)
        await trio.sleep_forever()

    report = report_of(Schedule(HOSTS, (Partition(frozenset({"beta"})), Wait(5))), program, backend="trio")
    assert "2.000 s  alpha warns: the call to beta was cancelled without a reply" in report


def test_each_false_check_fails_on_its_own_line():
    """Hypothesis reports one failure for each line."""
    lines = set()
    for role in ("ready", "always", "after_calm", "final"):
        with pytest.raises(AssertionError) as failure:
            Schedule(HOSTS).play(
                idle, backend="asyncio", within=1, ready_within=0, **{role: lambda up: False}
            )
        lines.add(traceback.extract_tb(failure.tb)[-1].lineno)
    assert len(lines) == 4


@settings(strategies.PATIENT, max_examples=2)
@given(st.data())
def test_hypothesis_helpers_work_in_threads(data):
    drawn = []

    def worker(host):
        note(host)
        event(host)
        drawn.append(data.draw(st.integers(1, 3)))

    Schedule(HOSTS).play(worker, backend="threads", within=1)
    assert len(drawn) == 2


def test_patient_follows_a_profile_that_is_loaded_later():
    current = settings.get_current_profile_name()
    settings.register_profile("later", max_examples=130)
    settings.load_profile("later")
    try:
        assert (strategies.PATIENT.max_examples, strategies.PATIENT.deadline) == (130, None)
    finally:
        settings.load_profile(current)
