"""What a new user's mistakes produce, and what objects show in an interpreter."""

import asyncio
import operator
import textwrap
import time
from dataclasses import make_dataclass
from functools import partial

import pytest

import gossipgroups as gg
from gossipgroups.testing import Schedule
from gossipgroups.testing.backends import infer_backend
from tests.conformance.virtual import simulated
from tests.support.waiting import LIMIT


@pytest.fixture
def coordinator():
    with gg.get_coordinator("gossip:///shop?preset=local", "a", seeds=()) as started:
        started.join_group("g", {"load": 3}, create=True).get(LIMIT)
        yield started


def test_request_that_is_used_as_its_result_names_await(coordinator):
    request = coordinator.get_member_capabilities("g", "a")
    for use in (
        len,
        list,
        lambda r: "load" in r,
        lambda r: r["load"],
        lambda r: r.items,
        lambda r: r.get("load"),
        lambda r: r.get("load", 0),
    ):
        with pytest.raises((TypeError, AttributeError, gg.InvalidValue), match="await the request"):
            use(request)
    assert request
    assert request.get("5s") == {"load": 3}


def test_request_that_is_compared_with_a_result_names_await(coordinator):
    request, other = coordinator.get_members("g"), coordinator.get_groups()
    assert request in {other, request}
    assert request not in [None, other]
    for result in ({"a"}, set(), 3, True):
        for compare in (operator.eq, operator.ne):
            with pytest.raises(TypeError, match="await the request"):
                compare(request, result)
            with pytest.raises(TypeError, match="await the request"):
                compare(result, request)


def test_blocking_get_in_the_event_loop_is_reported_once(caplog):
    async def main():
        async with gg.get_coordinator("gossip://", "a", seeds=()) as coordinator:
            await asyncio.to_thread(coordinator.create_group("g").get)
            assert "get()" not in caplog.text
            for _ in range(2):
                with pytest.raises(TimeoutError):
                    coordinator.wait_stopped().get(0.001)

    asyncio.run(main())
    assert [record.stack[-7:] for record in caplog.records if "get()" in record.message] == ["in main"]


@pytest.mark.parametrize("kind", ["one", "shards", "keys"])
@simulated("trio", "asyncio")
async def test_plain_job_runs_once_and_ends_its_call(host, kind, caplog):
    run, *arguments = {
        "one": [gg.run_in_one],
        "shards": [gg.run_shards, 1],
        "keys": [gg.run_keys, gg.KeySet(["k"])],
    }[kind]
    runs = []
    async with host.open("a") as a:
        await a.join_group("g", create=True)
        with pytest.raises(gg.InvalidValue, match="start_in_one") as caught:
            await run(a.coordinator, "g", *arguments, lambda *shard: runs.append(shard), retry=True)
    assert isinstance(caught.value, TypeError), "which released programs may catch"
    assert len(runs) == 1
    assert "the job of group 'g'" in caplog.text


async def in_asyncio(host):
    async with gg.get_coordinator("gossip://", host):
        await asyncio.Event().wait()


def in_threads(host):
    with gg.get_coordinator("gossip://", host):
        time.sleep(1000)


async def in_trio(host):
    async with gg.open_coordinator(host) as coordinator:
        await coordinator.wait_stopped()


@pytest.mark.parametrize("program", [in_asyncio, in_threads, in_trio])
def test_play_infers_the_backend(program):
    assert f"in_{infer_backend(partial(program))}" == program.__name__
    Schedule(("a",)).play(program, after_calm=lambda running: running == {"a"}, within=1)


def test_inference_sees_through_methods_decorators_and_imported_functions():
    class Service:
        async def serve(self, host):
            async with gg.get_coordinator("gossip://", host) as coordinator:
                await run_in_one(coordinator, "g", in_asyncio)

    async def decorated(host):
        result = services[host](host)
        return await result if asyncio.iscoroutine(result) else result

    services, run_in_one = {"a": in_trio}, gg.run_in_one
    assert (infer_backend(Service().serve), infer_backend(decorated)) == ("asyncio", "trio")


def test_play_names_the_backend_that_it_cannot_infer():
    assert infer_backend(lambda host: in_asyncio(host.upper())) == "asyncio"
    program = in_asyncio
    assert infer_backend(lambda host: program(host.upper())) == "asyncio"
    programs = {"a": in_asyncio}
    with pytest.raises(gg.InvalidValue, match='backend="asyncio"'):
        Schedule(("a",)).play(lambda host: programs[host](host), within=1)


def test_play_fails_if_no_cluster_forms():
    async def program(host):
        async with gg.get_coordinator("gossip://shop", host) as coordinator:
            await coordinator.wait_stopped()

    with pytest.raises(AssertionError, match=r"no cluster formed.*gossip:///shop"):
        Schedule(("a", "b")).play(program, always=lambda running: True, within=5)


@pytest.mark.parametrize("is_exported", [False, True])
def test_play_names_the_variable_that_has_seeds_for_real_hosts(monkeypatch, is_exported):
    monkeypatch.setenv("GOSSIPGROUPS_SEEDS", "seed-1" if is_exported else "")

    async def program(host):
        async with gg.get_coordinator(None if is_exported else "gossip://seed-1", host) as coordinator:
            await coordinator.wait_stopped()

    with pytest.raises(AssertionError, match="no cluster formed") as caught:
        Schedule(("a", "b")).play(program, always=lambda running: True, within=5)
    assert ("GOSSIPGROUPS_SEEDS, so unset" in str(caught.value)) == is_exported


def test_objects_show_their_state(coordinator):
    with (
        coordinator.events("g") as events,
        gg.start_in_one(coordinator, "g", lambda stop: stop.wait()) as job,
    ):
        objects = coordinator, coordinator.get_members("g"), coordinator.views("g"), events, job, gg.Share()
        assert list(map(repr, objects)) == [
            "<BlockingCoordinator 'a' of cluster 'shop', running>",
            "<Request result=frozenset({'a'})>",
            "<ViewStream of 'g', open>",
            "<BlockingEventStream of 'g', open>",
            "<BackgroundJob of 'g', pending>",
            "<Share of 0 call(s), not ready>",
        ]
    for info in (coordinator.node, coordinator.get_member_info("g", "a").get()):
        assert info.node_id.hex() in repr(info)


def test_errors_give_advice_that_fits(coordinator):
    with pytest.raises(gg.InvalidValue, match="asdict"):
        coordinator.update_capabilities("g", make_dataclass("Load", [])())
    with pytest.raises(gg.LimitExceeded, match="key or URL"):
        coordinator.update_capabilities("g", bytes(600))
    with pytest.raises(gg.InvalidValue, match="did you mean 'probe_period'"):
        gg.Config().but(probe_perod=2)
    with pytest.raises(gg.InvalidValue, match=r"'count' must be [^;]*$"):
        gg.start_shards(coordinator, "g", print, 4)


def test_example_in_the_package_docstring_runs(capsys, own_runtime_directory):
    lines = [line for line in gg.__doc__.splitlines() if line.startswith(" ")]
    exec(textwrap.dedent("\n".join(lines)), {})  # noqa: S102 - our own docstring
    assert "{'alice': {'slots': 4}}" in capsys.readouterr().out
