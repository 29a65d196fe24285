"""A coordinator says who suspects whom, that others hold it dead, and that it hears nobody."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio
from trio.testing import MockClock

import gossipgroups as gg
from gossipgroups import (
    Address,
    DeclaredDead,
    Event,
    Isolated,
    NodeFailed,
    NodeId,
    NodeSuspected,
    Reconnected,
)
from gossipgroups.testing import Line, SimulatedNetwork
from tests.support.waiting import eventually

HOSTS = ["a", "b", "c", "d", "e"]
LIMIT = 120.0


@pytest.fixture
def network() -> Iterator[SimulatedNetwork]:
    with SimulatedNetwork(seed=5, hosts=HOSTS) as network:
        yield network


@asynccontextmanager
async def events_of(
    network: SimulatedNetwork, hosts: list[str] = HOSTS
) -> AsyncIterator[dict[str, list[Event]]]:
    """Run a coordinator on each host. Yields the events since all have found each other."""
    told: dict[str, list[Event]] = {host: [] for host in hosts}

    async def read(host: str, stream: gg.EventStream) -> None:
        async for event in stream:
            told[host].append(event)

    async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
        opened: list[gg.Coordinator] = []
        for host in hosts:
            bind = f"{network.address(host)}:7946"
            seeds = [f"{hosts[0]}:7946"] if opened else []
            opened.append(await stack.enter_async_context(gg.open_coordinator(host, bind=bind, seeds=seeds)))
        await eventually(lambda: all(len(each.nodes()) == len(hosts) for each in opened), "met", limit=LIMIT)
        for host, coordinator in zip(hosts, opened, strict=True):
            nursery.start_soon(read, host, await stack.enter_async_context(coordinator.events()))
        yield told


def of(events: list[Event], *kinds: type[Event]) -> list[Event]:
    return [each for each in events if isinstance(each, kinds)]


def kinds_of(events: Iterable[gg.Event]) -> list[type[gg.Event]]:
    """What has happened to the coordinator's own node."""
    return [type(each) for each in events if isinstance(each, Isolated | Reconnected | DeclaredDead)]


async def test_a_suspicion_names_its_accuser(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    async with events_of(network) as told:
        network.partition({"a"})
        others = HOSTS[1:]
        await eventually(lambda: all(of(told[each], NodeSuspected) for each in others), "told", limit=LIMIT)
        first = [next(each for each in told[host] if isinstance(each, NodeSuspected)) for host in others]
        assert {each.name for each in first} == {"a"}
        (accuser,) = {each.accuser for each in first}  # one has found it out, and the others were told
        assert accuser in others


def test_programs_that_know_no_accuser_compare_events_as_before() -> None:
    seen = (NodeId(bytes(8)), "a", Address("10.0.0.1", 7946))
    assert NodeSuspected(*seen) == NodeSuspected(*seen, accuser="b")


async def test_a_host_that_is_cut_off_says_so_once(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async with events_of(network) as told:
        for _ in range(2):
            network.partition({"a"})
            await trio.sleep(60)
            assert kinds_of(told["a"]) == [Isolated]
            network.heal()
            await trio.sleep(60)
            assert {each.name for each in told["a"] if isinstance(each, Isolated | Reconnected)} == {"a"}
            kinds = kinds_of(told["a"])
            assert [each for each in kinds if each is not DeclaredDead] == [Isolated, Reconnected]
            (declared,) = (each for each in told["a"] if isinstance(each, DeclaredDead))
            assert declared.told_by in HOSTS[1:]
            for host in HOSTS[1:]:
                assert not of(told[host], Isolated, Reconnected)
            told["a"].clear()


@pytest.mark.parametrize(("seed", "size", "seconds"), [(0, 3, 5), (2, 5, 3), (5, 5, 60)])
async def test_a_process_that_stood_still_is_told_that_it_was_held_dead(
    autojump_clock: MockClock, seed: int, size: int, seconds: float
) -> None:
    hosts = HOSTS[:size]
    with SimulatedNetwork(seed=seed, hosts=hosts) as network:
        await hold_still(network, hosts, seconds)


async def hold_still(network: SimulatedNetwork, hosts: list[str], seconds: float) -> None:
    async with events_of(network, hosts) as told:
        network.pause("b")
        await trio.sleep(seconds)
        assert of(told["a"], NodeFailed)
        network.resume("b")
        await trio.sleep(10)
        assert len(of(told["b"], DeclaredDead)) == 1
        assert not of(told["b"], Isolated)
        for host in set(hosts) - {"b"}:
            assert not of(told[host], DeclaredDead, Isolated)


async def test_who_is_heard_by_nobody_is_told_that_it_was_held_dead(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async with events_of(network) as told:
        for host in HOSTS[1:]:
            network.cut("a", host, both=False)
        await trio.sleep(60)
        assert len(of(told["a"], DeclaredDead)) == 1


@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("hosts", [["a", "b"], HOSTS])
async def test_loss_is_no_isolation(
    network: SimulatedNetwork, autojump_clock: MockClock, hosts: list[str]
) -> None:
    async with events_of(network, hosts) as told:
        network.line = Line(loss=0.05)
        await trio.sleep(300)
        for host in hosts:
            assert not of(told[host], Isolated, DeclaredDead)


async def test_the_last_of_two_is_isolated(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    async with events_of(network, ["a", "b"]) as told:
        network.partition({"a"}, {"b"})
        await trio.sleep(60)
        assert kinds_of(told["a"]) == kinds_of(told["b"]) == [Isolated]
        network.heal()
        await trio.sleep(60)
        assert len(of(told["a"], Reconnected)) == len(of(told["b"], Reconnected)) == 1


async def test_asyncio_programs_are_told_too(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    told: list[Event] = []

    async def program() -> None:
        address, seed = network.address("e"), network.address("a")
        coordinator = gg.get_coordinator(f"gossip://{seed}:7946/?bind={address}:7946", "e")
        async with coordinator, coordinator.events() as stream:
            async for event in stream:
                told.append(event)  # noqa: PERF401  (read while it grows)

    async with events_of(network, HOSTS[:4]), trio.open_nursery() as nursery:
        nursery.start_soon(network.run_asyncio, "e", program)
        await trio.sleep(10)
        network.partition({"e"})
        await eventually(lambda: of(told, Isolated), "isolated", limit=LIMIT)
        await trio.sleep(60)
        network.heal()
        await eventually(lambda: of(told, Reconnected) and of(told, DeclaredDead), "back", limit=LIMIT)
        nursery.cancel_scope.cancel()
