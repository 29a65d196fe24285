"""The `NodeSuspected`, `DeclaredDead`, `Isolated` and `Reconnected` events."""

from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import pairwise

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
from gossipgroups.protocol.node import Node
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
    """Run a coordinator on each host, and yield the events emitted after the cluster has formed."""
    seen: dict[str, list[Event]] = {host: [] for host in hosts}

    async def read(host: str, stream: gg.EventStream) -> None:
        async for event in stream:
            seen[host].append(event)

    async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
        opened: list[gg.Coordinator] = []
        for host in hosts:
            bind = f"{network.address(host)}:7946"
            seeds = [f"{hosts[0]}:7946"] if opened else []
            opened.append(await stack.enter_async_context(gg.open_coordinator(host, bind=bind, seeds=seeds)))
        await eventually(
            lambda: all(len(peer.nodes()) == len(hosts) for peer in opened), "startup", limit=LIMIT
        )
        for host, coordinator in zip(hosts, opened, strict=True):
            nursery.start_soon(read, host, await stack.enter_async_context(coordinator.events()))
        yield seen


def of_type(events: list[Event], *kinds: type[Event]) -> list[Event]:
    return [event for event in events if isinstance(event, kinds)]


def kinds_of(events: Iterable[gg.Event]) -> list[type[gg.Event]]:
    """Return the types of the events about the local node."""
    return [type(event) for event in events if isinstance(event, Isolated | Reconnected | DeclaredDead)]


@pytest.mark.stored_output
async def test_suspicion_names_its_accuser(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    async with events_of(network) as seen:
        network.partition({"a"})
        others = HOSTS[1:]
        await eventually(
            lambda: all(of_type(seen[host], NodeSuspected) for host in others), "suspicion", limit=LIMIT
        )
        first = [next(event for event in seen[host] if isinstance(event, NodeSuspected)) for host in others]
        assert {event.name for event in first} == {"a"}
        (accuser,) = {event.accuser for event in first}  # one node probed; the rest learned by gossip
        assert accuser in others


def test_accuser_is_ignored_in_event_equality() -> None:
    seen = (NodeId(bytes(8)), "a", Address("10.0.0.1", 7946))
    assert NodeSuspected(*seen) == NodeSuspected(*seen, accuser="b")


@pytest.mark.long
async def test_partitioned_node_emits_isolated_once(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async with events_of(network) as seen:
        for _ in range(2):
            network.partition({"a"})
            await trio.sleep(60)
            assert kinds_of(seen["a"]) == [Isolated]
            network.heal()
            await trio.sleep(60)
            assert {event.name for event in seen["a"] if isinstance(event, Isolated | Reconnected)} == {"a"}
            kinds = kinds_of(seen["a"])
            assert [kind for kind in kinds if kind is not DeclaredDead] == [Isolated, Reconnected]
            (declared,) = (event for event in seen["a"] if isinstance(event, DeclaredDead))
            assert declared.told_by in HOSTS[1:]
            for host in HOSTS[1:]:
                assert not of_type(seen[host], Isolated, Reconnected)
            seen["a"].clear()


@pytest.mark.long
@pytest.mark.parametrize(("seed", "size", "seconds"), [(0, 3, 5), (2, 5, 3), (5, 5, 60)])
async def test_paused_node_emits_declared_dead_after_resuming(
    autojump_clock: MockClock, seed: int, size: int, seconds: float
) -> None:
    hosts = HOSTS[:size]
    with SimulatedNetwork(seed=seed, hosts=hosts) as network:
        await check_pause(network, hosts, seconds)


async def check_pause(network: SimulatedNetwork, hosts: list[str], seconds: float) -> None:
    async with events_of(network, hosts) as seen:
        network.pause("b")
        await trio.sleep(seconds)
        assert of_type(seen["a"], NodeFailed)
        network.resume("b")
        await trio.sleep(10)
        assert len(of_type(seen["b"], DeclaredDead)) == 1
        assert not of_type(seen["b"], Isolated)
        for host in set(hosts) - {"b"}:
            assert not of_type(seen[host], DeclaredDead, Isolated)


@pytest.mark.long
async def test_node_with_outbound_traffic_blocked_emits_declared_dead(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async with events_of(network) as seen:
        for host in HOSTS[1:]:
            network.cut("a", host, both=False)
        await trio.sleep(60)
        assert len(of_type(seen["a"], DeclaredDead)) == 1


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("hosts", [["a", "b"], HOSTS])
async def test_packet_loss_causes_no_false_isolation(
    network: SimulatedNetwork, autojump_clock: MockClock, hosts: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """On rare occasions, a node of a pair loses every datagram for two probe periods, and is isolated."""
    max_silences = 2 if len(hosts) == 2 else 0
    arrivals, receive = {host: [] for host in hosts}, Node.receive

    def record_arrival(node, *args, **kwargs):
        arrivals[node.state.own.name].append(trio.current_time())
        return receive(node, *args, **kwargs)

    monkeypatch.setattr(Node, "receive", record_arrival)
    async with events_of(network, hosts) as seen:
        network.line = Line(loss=0.05)
        await trio.sleep(300)
        for host in hosts:
            gaps = [end - start for start, end in pairwise([*arrivals[host], trio.current_time()])]
            silences = [gap for gap in gaps if gap > 2 * gg.Config().probe_period]
            assert len(of_type(seen[host], Isolated)) <= len(silences)
            assert len(silences) <= max_silences
            assert not of_type(seen[host], DeclaredDead)


async def test_both_nodes_of_a_split_pair_are_isolated(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async with events_of(network, ["a", "b"]) as seen:
        network.partition({"a"}, {"b"})
        await trio.sleep(60)
        assert kinds_of(seen["a"]) == kinds_of(seen["b"]) == [Isolated]
        network.heal()
        await trio.sleep(60)
        assert len(of_type(seen["a"], Reconnected)) == len(of_type(seen["b"], Reconnected)) == 1


@pytest.mark.long
async def test_isolation_events_reach_asyncio_programs(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    seen: list[Event] = []

    async def program() -> None:
        address, seed = network.address("e"), network.address("a")
        coordinator = gg.get_coordinator(f"gossip://{seed}:7946/?bind={address}:7946", "e")
        async with coordinator, coordinator.events() as stream:
            async for event in stream:
                seen.append(event)  # noqa: PERF401  (read while it grows)

    async with events_of(network, HOSTS[:4]), trio.open_nursery() as nursery:
        nursery.start_soon(network.run_asyncio, "e", program)
        await trio.sleep(10)
        network.partition({"e"})
        await eventually(lambda: of_type(seen, Isolated), "isolated", limit=LIMIT)
        await trio.sleep(60)
        network.heal()
        await eventually(
            lambda: of_type(seen, Reconnected) and of_type(seen, DeclaredDead), "back", limit=LIMIT
        )
        nursery.cancel_scope.cancel()
