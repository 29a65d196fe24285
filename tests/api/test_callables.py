"""Every entry point takes every kind of callable, and no message shows the data that the callable holds."""

import asyncio
import operator
import sys
from dataclasses import dataclass
from functools import lru_cache, partial, wraps
from types import ModuleType, SimpleNamespace
from unittest import mock

import pytest
import trio

import gossipgroups as gg
from gossipgroups.cli.simulate.programs import Program
from gossipgroups.testing import Schedule
from gossipgroups.testing.backends import infer_backend
from tests.conformance.virtual import simulated
from tests.support.waiting import LIMIT, wait_until

PASSWORD = "hunter2"  # noqa: S105


@dataclass
class Agent:
    """It is unhashable, and its `repr` shows the password."""

    body: object
    password: str = PASSWORD

    def __call__(self, *arguments):
        return self.body(*arguments)

    def method(self, *arguments):
        return self.body(*arguments)

    async def run(self, *arguments):
        pass


class UnboundProxy(Agent):
    def __getattr__(self, name):
        raise RuntimeError("working outside of a context")


class Bag(Agent):
    def __getattr__(self, name):
        return self


class Specified:
    def method(self, *arguments):
        pass


def specified(*arguments):
    pass


def decorated(body):
    @wraps(lambda supplied, by, the, decorator=None, *others: None)
    def wrapper(*arguments):
        return body(*arguments)

    return wrapper


def autospec(body):
    method = mock.create_autospec(Specified, instance=True).method
    method.side_effect = body
    return method


def annotated(annotation, body):
    names = {"body": body}
    exec(f"def function(*arguments: {annotation}): return body(*arguments)", names)  # noqa: S102
    return names["function"]


CALLABLES = {
    "function": lambda body: body,
    "method": lambda body: Agent(body).method,
    "object": Agent,
    "unbound proxy": UnboundProxy,
    "attribute bag": Bag,
    "partial": lambda body: partial(lambda password, *arguments: body(*arguments), PASSWORD),
    "builtin": lambda body: partial(operator.call, Agent(body)),
    "slot wrapper": lambda body: body.__call__,
    "decorated": decorated,
    "decorated in C": lru_cache(maxsize=0),
    "mock": lambda body: mock.Mock(side_effect=body, name=PASSWORD),
    "mock with a spec": lambda body: mock.Mock(spec=specified, side_effect=body),
    "partial of a magic mock": lambda body: partial(mock.MagicMock(spec=specified, side_effect=body)),
    "autospec": autospec,
    "undefined annotation": partial(annotated, "OnlyForTypeCheckers"),
    "invalid annotation": partial(annotated, "int.missing[1 / 0]"),
}
every_callable = pytest.mark.parametrize("make", CALLABLES.values(), ids=CALLABLES)


class PlannedError(Exception):
    pass


def fail(*arguments):
    raise PlannedError


def check_log(caplog, failures):
    """Only the planned failures are logged, and without the password."""
    assert [record.exc_info and record.exc_info[0] for record in caplog.records] == [PlannedError] * failures
    assert not any(PASSWORD in f"{record.getMessage()} {record.args}" for record in caplog.records)


@pytest.mark.long
@every_callable
@simulated("trio", "asyncio", "threads")
async def test_callback_handler_and_job_run_and_fail_without_showing_data(host, make, caplog, monkeypatch):
    async def job(*arguments):
        raise PlannedError

    for module in ("callbacks.dispatcher", "handlers"):
        monkeypatch.setattr(f"gossipgroups.api.{module}.report_error", lambda error: None)
    async with host.open("a") as a:
        a.watch_join_group("g", make(fail))
        a.answer("g", "topic", make(fail))
        await a.join_group("g", create=True)
        assert (await a.ask("g", "topic", None)).failed == {"a": "error"}
        with pytest.raises(PlannedError):  # noqa: PT012
            if host.has_loop:
                await gg.run_in_one(a.coordinator, "g", make(lambda: job()), retry=False)  # noqa: PLW0108
            else:
                gg.start_in_one(a.coordinator, "g", make(fail), retry=False).get()
        with pytest.raises(gg.WatchCallbackNotFound) as raised:
            a.unwatch_leave_group("g", make(fail))
    assert PASSWORD not in str(raised.value)
    check_log(caplog, 3)


@pytest.mark.long
@every_callable
@simulated("trio", "asyncio", "threads")
async def test_seed_function_and_on_ready_run(host, make, caplog):
    find, calls = make(lambda: calls.append("seeds") or ()), []
    if host.kind == "trio":
        async with gg.open_coordinator("a", seeds=find, start_alone=True):
            assert await gg.to_thread_and_wait(make(lambda: 7)) == 7
    else:
        on_ready = make(lambda coordinator: calls.append("ready"))
        async with host.enter(
            gg.get_coordinator("gossip://?start_alone=yes", "a", seeds=find, on_ready=on_ready)
        ):
            await host.sleep(10)
        assert "ready" in calls
    assert "seeds" in calls
    assert "failed" not in caplog.text


@pytest.mark.long
@every_callable
def test_tooz_callback_runs_and_fails_without_showing_data(make, caplog, own_runtime_directory):
    coordination = pytest.importorskip("tooz.coordination", reason="the extra 'tooz' is not installed")
    driver = coordination.get_coordinator("gossip://?leader=advisory&preset=local", b"a")
    driver.start()
    try:
        driver.create_group(b"g").get(LIMIT)
        caplog.clear()
        for _ in range(2):  # the first failure is raised, and the second logged
            driver.watch_join_group(b"g", make(fail))
        driver.watch_leave_group(b"g", make(fail))
        driver.watch_elected_as_leader(b"g", elected := make(fail))
        driver.unwatch_elected_as_leader(b"g", elected)
        driver.join_group(b"g").get(LIMIT)
        with pytest.raises(PlannedError):
            wait_until(driver.run_watchers)
    finally:
        driver.stop()
    check_log(caplog, 1)


@pytest.mark.long
@every_callable
def test_simulations_take_it_as_a_program_and_a_check(make, monkeypatch):
    program = make(lambda *host: trio.Event().wait())
    assert infer_backend(lambda host: program(host)) == "trio"  # noqa: PLW0108 - it reads the closure
    with pytest.raises(AssertionError, match="does not hold") as raised:
        Schedule(("a",)).play(program, after_calm=make(lambda up: False), within=1)
    assert PASSWORD not in str(raised.value)

    monkeypatch.setitem(sys.modules, "application", module := ModuleType("application"))
    monkeypatch.setattr(sys, "path", sys.path.copy())
    module.main = make(lambda: "ran")
    if make is not decorated:  # a command's decorators supply no arguments
        function, backend = Program("application:main").load()
        assert (function("host"), backend) == ("ran", "threads")


@pytest.mark.parametrize(
    "use",
    [
        lambda coordinator, agent: coordinator.watch_group("g", agent.run),
        lambda coordinator, agent: coordinator.answer("g", "topic", partial(Agent.run, agent)),
        lambda coordinator, agent: coordinator.answer("g", "topic", partial(lambda one: None, agent)),
        lambda coordinator, agent: gg.start_in_one(coordinator, "g", agent.run),
        lambda coordinator, agent: gg.get_coordinator("gossip://", seeds=agent.run),
        lambda coordinator, agent: asyncio.run(gg.to_thread_and_wait(agent.run)),
        # The object instead of its method or attribute.
        lambda coordinator, agent: coordinator.watch_group("g", SimpleNamespace(**vars(agent))),
        lambda coordinator, agent: coordinator.membership("g", handlers=[agent]),
        lambda coordinator, agent: coordinator.events(buffer=agent),
        lambda coordinator, agent: gg.owner(agent, ["a"]),
    ],
)
def test_refusal_shows_no_data(use):
    coordinator = gg.get_coordinator("gossip://", "a", seeds=(), polled=True)
    with coordinator, pytest.raises(gg.InvalidValue) as raised:
        use(coordinator, Agent(None))
    assert PASSWORD not in str(raised.value)
