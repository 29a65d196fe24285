"""Unmodified coordinators on a `SimulatedNetwork`, in virtual time."""

import errno
import math
import os
import random
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, Literal

import pytest
import trio
from trio.testing import MockClock

import gossipgroups as gg
from gossipgroups import Config, Coordinator, Status, open_coordinator
from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.ids import Address
from gossipgroups.testing import Constant, Line, SimulatedNetwork, sockets
from gossipgroups.testing.medium import BOOKKEEPING_BYTES, BUFFER_BYTES, Medium
from gossipgroups.testing.sockets import SimulatedUdp
from gossipgroups.testing.translation import Translation
from gossipgroups.transport.network import KERNEL, current_network
from gossipgroups.transport.udp.interface import MAX_BATCH
from tests.support.waiting import LIMIT, address_of, eventually

HOSTS = ("h1", "h2", "h3", "h4", "h5")
SEEDS = ("h1:7946", "h2:7946")
ROOT = Path(__file__).parents[2]


@pytest.fixture
def network() -> Iterator[SimulatedNetwork]:
    # pytest-trio takes the clock from the test's own arguments: each test here must have `autojump_clock`.
    with SimulatedNetwork(seed=7, hosts=HOSTS) as network:
        yield network


async def wait_for(condition: Any, kind: object = "", limit: float = 120.0) -> None:
    """Wait for a condition, with a timeout in virtual time."""
    await eventually(condition, kind, limit=limit, pause=0.02)


class Agents:
    """One typical agent per host, recording the events that its callbacks receive."""

    def __init__(self, network: SimulatedNetwork, nursery: trio.Nursery) -> None:
        self.network = network
        self.nursery = nursery
        self.coordinators: dict[str, Coordinator] = {}
        self.events: dict[str, list[tuple[str, str]]] = {}

    async def start(self, *hosts: str, **settings: Any) -> None:
        for host in hosts:
            self.events[host] = []
            await self.nursery.start(self.network.run, host, self._agent, host, settings)

    async def _agent(self, name: str, settings: dict[str, Any], task_status: trio.TaskStatus[None]) -> None:
        settings = {"bind": "0.0.0.0:7946", "seeds": SEEDS} | settings
        async with open_coordinator(name, **settings) as coordinator:
            self.coordinators[name] = coordinator
            events = self.events[name]
            coordinator.watch_join_group("workers", lambda event: events.append(("join", event.member_id)))
            coordinator.watch_leave_group(
                "workers", lambda event: events.append((event.reason, event.member_id))
            )
            await coordinator.join_group("workers", create=True)
            task_status.started()
            await trio.sleep_forever()

    def members(self, host: str) -> set[str]:
        return set(self.coordinators[host].get_members("workers"))

    async def expect_members(self, *members: str, at: tuple[str, ...] = ()) -> None:
        for host in at or members:
            await wait_for(
                lambda host=host: self.members(host) == set(members), lambda host=host: self.members(host)
            )

    async def expect_event(self, event: tuple[str, str], *hosts: str) -> None:
        for host in hosts:
            await wait_for(lambda host=host: event in self.events[host], lambda: (event, self.events))


@pytest.fixture
async def agents(network: SimulatedNetwork) -> AsyncIterator[Agents]:
    async with trio.open_nursery() as nursery:
        yield Agents(network, nursery)
        nursery.cancel_scope.cancel()


# Addressing and network selection.


@pytest.mark.parametrize("isolation", ["thread", "task"])
async def test_coordinators_run_callbacks_in_the_callers_loop(
    agents: Agents, isolation: Literal["thread", "task"], autojump_clock: MockClock
) -> None:
    await agents.start(*HOSTS, isolation=isolation)
    await agents.expect_members(*HOSTS)
    for number, host in enumerate(HOSTS, 1):  # later hosts do not see earlier joins
        await agents.expect_event(("join", host), *HOSTS[:number])
    await agents.coordinators["h5"].leave_group("workers")
    await agents.expect_event(("left", "h5"), *HOSTS)
    assert not [thread for thread in threading.enumerate() if thread.name == "gossipgroups"]
    assert [str(address_of(agents.coordinators[host])) for host in HOSTS] == [
        f"10.0.0.{number}:7946" for number in range(1, 6)
    ]


async def test_bind_supports_unnamed_addresses_and_ephemeral_ports(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(open_coordinator("a", bind="10.9.0.1:7946", seeds=()))
        addresses = [address_of(first)]
        for number, bind in enumerate(
            ("10.9.0.2:0", "10.9.0.2:0", "127.0.0.1:0", "0.0.0.0:0", "10.9.0.2:50000")
        ):
            opening = open_coordinator(f"b{number}", bind=bind, seeds=["10.9.0.1:7946"])
            addresses.append(address_of(await stack.enter_async_context(opening)))
        assert [str(address) for address in addresses] == [
            "10.9.0.1:7946",
            "10.9.0.2:49152",
            "10.9.0.2:49153",
            "127.0.0.1:49152",
            "127.0.0.1:49153",
            "10.9.0.2:50000",
        ]
        await wait_for(lambda: len(first.nodes()) == len(addresses))


async def test_ipv6(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    async with (
        open_coordinator("a", bind="[2001:db8::1]:7946", seeds=()) as a,
        open_coordinator("b", bind="[2001:db8::2]:0", seeds=["[2001:db8::1]:7946"]),
    ):
        await wait_for(lambda: len(a.nodes()) == 2)
        network.cut("2001:0db8::1", "2001:db8::2")
        await wait_for(lambda: {node.status for node in a.nodes()} == {Status.ALIVE, Status.DEAD})


async def test_names_resolve_and_may_change(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    network.name("pods", "10.0.0.3", "10.0.0.1")
    network.name("later")
    async with open_coordinator("a", bind="h1:7946", seeds=()) as a:
        assert str(address_of(a)) == "10.0.0.1:7946"
        async with (
            open_coordinator("b", bind="10.0.0.2:7946", seeds=["pods"]),
            open_coordinator(
                "c", bind="10.0.0.3:7946", advertise="h3", seeds=["later", "10.0.0.3:7946"]
            ) as c,
        ):
            await wait_for(lambda: len(a.nodes()) == 2)
            assert len(c.nodes()) == 1
            network.name("later", "10.0.0.2")
            await wait_for(lambda: len(a.nodes()) == 3)
    with pytest.raises(gg.SeedsUnreachable):
        async with open_coordinator("d", seeds=["nowhere:7946"]):
            pass
    with pytest.raises(gg.InvalidValue, match="cannot resolve"):
        async with open_coordinator("d", bind="nowhere:7946", seeds=()):
            pass


async def test_hosts_behind_nat_form_a_cluster(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    network.translate("h1", "192.0.2.1", {17946: 7946})
    network.translate("h2", "192.0.2.2", {17946: 7946})
    network.translate("h3", "192.0.2.2", {17947: 7946})
    ports = {"h1": "192.0.2.1:17946", "h2": "192.0.2.2:17946", "h3": "192.0.2.2:17947", "h4": None}
    opened: dict[str, Coordinator] = {}

    async def agent(host: str, advertise: str | None) -> None:
        async with open_coordinator(
            host, bind="0.0.0.0:7946", advertise=advertise, seeds=["192.0.2.1:17946"]
        ) as coordinator:
            opened[host] = coordinator
            async with coordinator.events() as events:
                async for event in events:
                    assert not isinstance(event, gg.NodeFailed)

    async with trio.open_nursery() as nursery:
        for host, advertise in ports.items():
            nursery.start_soon(network.run, host, agent, host, advertise)
        await wait_for(
            lambda: len(opened) == 4 and all(len(coordinator.nodes()) == 4 for coordinator in opened.values())
        )
        await trio.sleep(60)
        assert all(
            node.status is Status.ALIVE for coordinator in opened.values() for node in coordinator.nodes()
        )
        with pytest.raises(gg.SeedsUnreachable):
            async with open_coordinator("outside", bind="10.9.0.1:0", seeds=["10.0.0.1:7946"]):
                pass
        assert network.tally["no way"]
        nursery.cancel_scope.cancel()


async def test_seedless_discovery_finds_only_the_same_cluster(
    network: SimulatedNetwork, runtime_directory: str, autojump_clock: MockClock
) -> None:
    files = set(Path(runtime_directory).rglob("*"))
    async with (
        open_coordinator("a", bind="10.0.0.1:0") as a,
        open_coordinator("x", bind="10.0.0.1:0", cluster="other") as x,
        open_coordinator("b", bind="10.0.0.2:0"),
    ):
        await wait_for(lambda: len(a.nodes()) == 2)
        assert len(x.nodes()) == 1
        network.crash("10.0.0.2")
        async with open_coordinator("c", bind="10.0.0.3:0") as c:
            await wait_for(lambda: {"a", "c"} <= {node.name for node in c.nodes()})
    assert set(Path(runtime_directory).rglob("*")) == files


async def test_concurrent_networks_are_isolated(autojump_clock: MockClock) -> None:
    seen: dict[str, set[str]] = {}

    async def pair(name: str) -> None:
        with SimulatedNetwork(seed=1):
            async with (
                open_coordinator(f"{name}1", bind="10.0.0.1:7946", seeds=()) as one,
                open_coordinator(f"{name}2", bind="10.0.0.2:7946", seeds=["10.0.0.1:7946"]),
            ):
                await trio.sleep(30)
                seen[name] = {node.name for node in one.nodes()}

    async with trio.open_nursery() as nursery:
        nursery.start_soon(pair, "a")
        nursery.start_soon(pair, "b")
    assert seen == {"a": {"a1", "a2"}, "b": {"b1", "b2"}}


async def test_innermost_network_takes_precedence(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async def open_inner() -> str:
        async with open_coordinator("a", bind="10.0.0.1:7946", seeds=()) as inner:
            return str(address_of(inner))

    async with open_coordinator("a", bind="10.0.0.1:7946", seeds=()):
        with SimulatedNetwork() as other:
            assert await open_inner() == "10.0.0.1:7946"
            assert await network.run("h2", other.run, "10.0.0.7", _bind_anywhere) == "10.0.0.7"
            assert await network.run("h2", _bind_anywhere) == "10.0.0.2"


async def _bind_anywhere() -> str:
    async with open_coordinator("x", seeds=()) as coordinator:
        return address_of(coordinator).host


async def test_real_network_is_restored_after_the_block(autojump_clock: MockClock) -> None:
    with SimulatedNetwork() as network:
        inside = open_coordinator("a", bind="10.0.0.1:7946", seeds=())
        a = await inside.__aenter__()
    assert current_network.get() is KERNEL
    with pytest.raises(OSError, match=r"cannot bind UDP 10\.0\.0\.1"):
        async with open_coordinator("b", bind="10.0.0.1:7946", seeds=(), keys="plain", isolation="task"):
            pass
    # A coordinator opened inside the block stays on the simulated network.
    await a.create_group("still")
    with network:
        async with open_coordinator("b", bind="10.0.0.2:7946", seeds=["10.0.0.1:7946"]) as b:
            await wait_for(lambda: b.get_groups() == {"still"})
    await inside.__aexit__(None, None, None)


# Programs on hosts.


async def test_run_binds_to_host_address_and_returns_result(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async def program(bind: str, *, twice: bool = False) -> list[str]:
        async with open_coordinator("a", bind=bind, seeds=()) as coordinator:
            return [str(address_of(coordinator))] * (1 + twice)

    assert await network.run("h2", program, "127.0.0.1:0", twice=True) == ["10.0.0.2:49152"] * 2
    assert await network.run("h2", program, "[::]:5") == ["10.0.0.2:5"]
    assert await network.run("10.7.7.7", program, "10.7.7.7:5") == ["10.7.7.7:5"]
    with pytest.raises(OSError, match=r"cannot bind UDP 10\.0\.0\.3:5 on the host at 10\.0\.0\.2") as caught:
        await network.run("h2", program, "h3:5")
    assert caught.value.errno == errno.EADDRNOTAVAIL


async def test_bind_rejects_address_in_use(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    async with open_coordinator("a", bind="10.0.0.1:7946", seeds=()):
        with pytest.raises(OSError, match=r"cannot bind UDP 10\.0\.0\.1:7946") as caught:
            async with open_coordinator("b", bind="10.0.0.1:7946", seeds=()):
                pass
    assert caught.value.errno == errno.EADDRINUSE
    async with open_coordinator("b", bind="10.0.0.1:7946", seeds=()):
        pass


async def test_blocking_start_is_rejected(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    coordinator = gg.get_coordinator("gossip://", "a")
    with pytest.raises(gg.InvalidValue, match="open_coordinator"):
        coordinator.start()
    with pytest.raises(gg.InvalidValue, match="open_coordinator"):
        await trio.to_thread.run_sync(coordinator.start)
    assert not coordinator.is_started


# Faults.


@pytest.mark.long
@pytest.mark.parametrize("silent", [False, True])
async def test_crashed_member_leaves_and_can_rejoin(
    agents: Agents, silent: bool, autojump_clock: MockClock
) -> None:
    network = agents.network
    await agents.start(*HOSTS)
    await agents.expect_members(*HOSTS)
    await trio.sleep(2)  # until the first seed has joined too, and stops trying the closed doors
    network.tally.clear()
    since = trio.current_time()
    network.crash("h3", silent=silent)
    others = ("h1", "h2", "h4", "h5")
    await agents.expect_event(("failed", "h3"), *others)
    elapsed = trio.current_time() - since
    # The kernel reports a closed port immediately, whereas detecting a dead host takes a timeout.
    lan = Config.lan()
    assert (elapsed > 6 * lan.probe_timeout_min + lan.silent_timeout) == silent
    assert bool(network.tally["refused"]) != silent
    assert ("failed", "h1") not in agents.events["h3"]
    await agents.start("h3")
    await agents.expect_members(*HOSTS)


async def test_crash_cancels_run_which_returns_none(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    results: list[object] = []

    async def run_program() -> None:
        results.append(await network.run("h1", trio.sleep_forever))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_program)
        await trio.sleep(1)
        network.crash("h1")
    assert results == [None]


async def test_crash_by_address_kills_only_that_process(
    network: SimulatedNetwork, caplog: pytest.LogCaptureFixture, autojump_clock: MockClock
) -> None:
    async with trio.open_nursery() as nursery:
        ended: list[str] = []

        async def program(name: str, port: int) -> None:
            async with open_coordinator(name, bind=f"127.0.0.1:{port}", seeds=["10.0.0.1:1"]):
                await trio.sleep_forever()

        async def run_and_record(name: str, port: int) -> None:
            await network.run("h1", program, name, port)
            ended.append(name)

        async with open_coordinator("watcher", bind="10.0.0.2:1", seeds=()) as watcher:
            for port in (1, 2, 3):
                nursery.start_soon(run_and_record, f"p{port}", port)
            watcher_seed = open_coordinator("late", bind="10.0.0.3:1", seeds=["10.0.0.2:1", "10.0.0.1:1"])
            async with watcher_seed:
                await wait_for(lambda: len(watcher.nodes()) == 5)
                network.crash(Address("10.0.0.1", 2))
                network.crash("h1:3")

                def statuses() -> dict[str, Status]:
                    return {node.name: node.status for node in watcher.nodes()}

                await wait_for(lambda: statuses()["p2"] is statuses()["p3"] is Status.DEAD, statuses)
                assert statuses()["p1"] is Status.ALIVE, statuses()
                await wait_for(lambda: sorted(ended) == ["p2", "p3"], ended)
        network.crash("h1")
    assert not [record for record in caplog.records if "p2" in record.getMessage()]


async def test_crashed_coordinator_freezes(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    async with open_coordinator("a", bind="10.0.0.1:7946", seeds=()) as a:
        async with open_coordinator("b", bind="10.0.0.2:7946", seeds=["10.0.0.1:7946"]) as b:
            network.crash("10.0.0.2")
            with trio.move_on_after(100) as waited:
                await b.create_group("never")
            assert waited.cancelled_caught
            assert {node.status for node in b.nodes()} == {Status.ALIVE}, (
                "the crashed coordinator kept running"
            )
            left_at = trio.current_time()
        assert trio.current_time() - left_at == pytest.approx(Config.lan().leave_timeout)
        assert a.get_groups() == set()
        assert [node.status for node in a.nodes() if node.name == "b"] == [Status.DEAD]


@pytest.mark.long
async def test_partition_converges_on_each_side_and_heals(agents: Agents, autojump_clock: MockClock) -> None:
    await agents.start(*HOSTS)
    await agents.expect_members(*HOSTS)
    agents.network.partition({"h1", "h2"}, {"10.0.0.3", "h4"})
    await agents.expect_members("h1", "h2")
    await agents.expect_members("h3", "h4")
    await agents.expect_members("h5")
    await agents.expect_event(("failed", "h5"), "h1", "h2", "h3", "h4")
    agents.network.heal()
    await agents.expect_members(*HOSTS)
    assert agents.network.tally["cut"]
    for host in HOSTS:
        assert ("left", host) not in [event for events in agents.events.values() for event in events]


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
async def test_one_way_link_failure_causes_no_false_leaves(agents: Agents, autojump_clock: MockClock) -> None:
    await agents.start(*HOSTS)
    await agents.expect_members(*HOSTS)
    agents.network.cut("h1", "h2", both=False)
    await trio.sleep(60)
    assert agents.network.tally["cut"]
    assert all(kind == "join" for events in agents.events.values() for kind, _ in events)


@pytest.mark.long
async def test_address_change_causes_no_false_leaves(agents: Agents, autojump_clock: MockClock) -> None:
    network = agents.network
    network.translate("h2", "192.0.2.2", {7946: 7946})
    await agents.start("h1")
    await agents.start("h2", advertise="192.0.2.2:7946")
    await agents.start("h3", "h4")
    await agents.start("h5", bind="10.0.0.5:7946")
    await agents.expect_members(*HOSTS)
    for number in (1, 2, 3):
        network.move(f"h{number}", f"10.9.0.{number}")
    assert network.address("h1") == "10.9.0.1"
    await trio.sleep(5)
    hosts = {node.name: node.address.host for node in agents.coordinators["h4"].nodes()}
    assert hosts == {
        "h1": "10.9.0.1",
        "h2": "192.0.2.2",
        "h3": "10.9.0.3",
        "h4": "10.0.0.4",
        "h5": "10.0.0.5",
    }
    assert all(kind == "join" for events in agents.events.values() for kind, _ in events)
    network.move("h5", "10.9.0.5")  # its coordinator is bound to the old address
    await agents.expect_members("h1", "h2", "h3", "h4")
    await agents.expect_members("h5")


def test_nat_mappings_follow_address_changes() -> None:
    translation = Translation()
    inner, other, published = Address("10.0.0.1", 7946), Address("10.0.0.9", 1), Address("192.0.2.9", 17946)
    translation.add("10.0.0.1", "192.0.2.2", {17946: 7946})
    translation.rename("192.0.2.2", "192.0.2.9")
    assert translation.source(inner, other, 0.0).host == "192.0.2.9"
    assert translation.destination(other, published, 0.0) == inner
    translation.rename("10.0.0.1", "10.0.0.2")
    assert translation.destination(other, published, 0.0) == Address("10.0.0.2", 7946)


@pytest.mark.long
async def test_paused_host_freezes_and_rejoins_on_resume(agents: Agents, autojump_clock: MockClock) -> None:
    network = agents.network
    await agents.start("h1", "h2", "h3")
    await agents.expect_members("h1", "h2", "h3")
    network.pause("h3")
    await agents.expect_event(("failed", "h3"), "h1", "h2")
    await agents.coordinators["h1"].update_capabilities("workers", "news")
    created = trio.Event()

    async def create_group() -> None:
        await agents.coordinators["h3"].create_group("asked")
        created.set()

    agents.nursery.start_soon(create_group)
    await trio.sleep(100)
    assert not created.is_set()
    assert agents.coordinators["h3"].get_member_capabilities("workers", "h1") is None
    network.resume("h3")
    await agents.expect_members("h1", "h2", "h3")
    await wait_for(created.is_set)
    await wait_for(lambda: agents.coordinators["h3"].get_member_capabilities("workers", "h1") == "news")
    assert ("failed", "h1") not in agents.events["h3"], "the paused node declared a healthy peer dead"
    assert agents.coordinators["h3"].stats()["stalls"]


async def test_short_pause_causes_no_leaves(agents: Agents, autojump_clock: MockClock) -> None:
    await agents.start("h1", "h2", "h3")
    await agents.expect_members("h1", "h2", "h3")
    agents.network.pause("h3")
    await trio.sleep(1)
    agents.network.resume("h3")
    await trio.sleep(60)
    assert all(kind == "join" for events in agents.events.values() for kind, _ in events)


async def test_coordinator_closed_while_paused_leaves_gracefully(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async with open_coordinator("a", bind="10.0.0.1:7946", seeds=()) as a:
        async with open_coordinator("b", bind="10.0.0.2:7946", seeds=["10.0.0.1:7946"]):
            await wait_for(lambda: len(a.nodes()) == 2)
            network.pause("10.0.0.2")
            await trio.sleep(0.5)
        assert [node.status for node in a.nodes() if node.name == "b"] == [Status.LEFT]


@pytest.mark.long
async def test_link_conditions_apply_globally_and_per_host(agents: Agents, autojump_clock: MockClock) -> None:
    network = agents.network
    network.line = Line(latency=Constant(0.01), loss=0.2, duplication=0.1, reordering=0.1)
    await agents.start(*HOSTS)
    await agents.expect_members(*HOSTS)
    assert {"lost", "duplicated", "reordered"} <= set(network.tally)
    network.line = Line()
    network.ingress["h2"] = network.egress["10.0.0.2"] = Line(loss=1.0)
    assert network.egress["h2"].loss == network.ingress["10.0.0.2"].loss == 1.0
    assert (list(network.egress), len(network.ingress)) == (["10.0.0.2"], 1)
    await agents.expect_event(("failed", "h2"), "h1", "h3", "h4", "h5")
    del network.ingress["h2"], network.egress["h2"]
    assert not network.egress
    await agents.expect_members(*HOSTS)


# Errors.


def test_errors_name_the_value_and_the_fix() -> None:
    network = SimulatedNetwork(seed=3, hosts=["Alpha", "beta"])
    assert network.address("alpha") == network.address("ALPHA") == "10.0.0.1"
    for act in (
        lambda: network.cut("alpha", "gamma"),
        lambda: network.partition({"alpha"}, {"gamma"}),
        lambda: network.pause("gamma"),
        lambda: network.resume("gamma"),
        lambda: network.crash("gamma"),
        lambda: network.crash("gamma:7946"),
        lambda: network.egress.update(gamma=Line()),
        lambda: network.address("gamma"),
    ):
        with pytest.raises(gg.InvalidValue, match=r"unknown host 'gamma'; .* alpha, beta, localhost"):
            act()
    with pytest.raises(gg.InvalidValue, match="nothing to crash at alpha: no coordinators are running"):
        network.crash("alpha")
    with pytest.raises(gg.InvalidValue, match="sets of hosts"):
        network.partition("alpha", "beta")
    with pytest.raises(gg.InvalidValue, match=r"host 10\.0\.0\.1 is on 2 sides"):
        network.partition({"alpha"}, {"10.0.0.1", "beta"})
    with pytest.raises(gg.InvalidValue, match="put it in a list"):
        SimulatedNetwork(hosts="alpha")
    with pytest.raises(gg.InvalidValue, match="is an address"):
        network.name("10.0.0.1", "10.0.0.2")
    with pytest.raises(gg.InvalidValue, match="must be numeric"):
        network.name("gamma", "alpha")
    with pytest.raises(gg.InvalidValue, match=r"'::1' must be numeric, and of the same IP version"):
        network.move("alpha", "::1")
    with pytest.raises(gg.InvalidValue, match=r"10\.0\.0\.2 is in use"):
        network.move("alpha", "10.0.0.2")
    network.name("both", "10.0.0.1", "10.0.0.2")
    with pytest.raises(gg.InvalidValue, match="2 addresses"):
        network.address("both")
    with network, pytest.raises(gg.InvalidValue, match="already active"), network:
        pass


async def test_crash_of_unknown_target_lists_running_coordinators(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async with open_coordinator("a", bind="h1:7946", seeds=()):
        with pytest.raises(gg.InvalidValue, match=r"nothing to crash at h2: .* 10\.0\.0\.1:7946"):
            network.crash("h2")
        with pytest.raises(gg.InvalidValue, match=r"nothing to crash at h1:7947"):
            network.crash("h1:7947")


def test_escaping_exception_is_annotated_with_the_seed() -> None:
    with pytest.raises(AssertionError) as caught, SimulatedNetwork(seed=11):
        raise AssertionError("wrong")
    assert caught.value.__notes__ == ["on SimulatedNetwork(seed=11)"]


async def test_network_cannot_be_shared_between_trio_runs(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    def elsewhere() -> None:
        async def main() -> None:
            async with open_coordinator("b", seeds=()):
                pass

        with pytest.raises(gg.InvalidValue, match="another trio run"):
            trio.run(main)

    async with open_coordinator("a", seeds=()):
        await trio.to_thread.run_sync(elsewhere)


# Reproducibility.

SCENARIO = """
import sys, trio
from trio.testing import MockClock
from gossipgroups import open_coordinator
from gossipgroups.testing import Line, SimulatedNetwork

hosts = [f"host-{n}" for n in range(6)]
log = []

async def agent(name):
    async with open_coordinator(name, bind="0.0.0.0:7946", seeds=["host-0", "host-1"]) as coordinator:
        async with coordinator.events() as events:
            await coordinator.join_group("workers", create=True)
            async for event in events:
                log.append((trio.current_time(), name, repr(event)))

async def main(seed):
    with SimulatedNetwork(seed, hosts=hosts, line=Line(loss=0.1, duplication=0.05)) as network:
        async with trio.open_nursery() as nursery:
            for host in hosts:
                nursery.start_soon(network.run, host, agent, host)
            await trio.sleep(5.1)
            network.crash("host-3")
            await trio.sleep(10)
            network.partition(hosts[:2])
            await trio.sleep(20)
            network.heal()
            network.pause("host-5")
            await trio.sleep(20)
            network.resume("host-5")
            nursery.start_soon(network.run, "host-3", agent, "host-3")
            await trio.sleep(20)
            nursery.cancel_scope.cancel()
    return sorted(network.tally.items())

tally = trio.run(main, int(sys.argv[1]), clock=MockClock(autojump_threshold=0))
for entry in sorted(log):
    print(*entry)
print(*tally)
"""


@pytest.mark.long
def test_seeded_run_is_reproducible_across_processes() -> None:
    """Virtual times and node ids must match too, regardless of trio's scheduling order."""

    def run(seed: int, hash_seed: int) -> str:
        result = subprocess.run(
            [sys.executable, "-c", SCENARIO, str(seed)],
            env={**os.environ, "PYTHONHASHSEED": str(hash_seed)},
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=4 * LIMIT,
            check=False,
        )
        # These faults can make a change miss its deadline. Nothing else may be logged.
        unexpected = [line for line in result.stderr.splitlines() if "before they converged" not in line]
        assert (result.returncode, unexpected) == (0, [])
        return result.stdout + result.stderr

    first = run(seed=1, hash_seed=0)
    assert "MemberLeftGroup" in first
    assert "NodeFailed" in first
    assert run(seed=1, hash_seed=1) == first
    assert run(seed=2, hash_seed=0) != first


# Sockets.


@asynccontextmanager
async def pair(line: Line = Line(latency=Constant(0.01))) -> AsyncIterator[Any]:
    udp = SimulatedUdp(1, line)
    a, b = udp.bind(Address("10.0.0.1", 1)), udp.bind(Address("10.0.0.2", 1))
    yield udp, a, b
    a.close()
    b.close()


async def test_datagrams_arrive_on_time_and_in_order(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sockets, "BUFFER_BYTES", 2**20)
    async with pair() as (_, a, b):
        for number in range(MAX_BATCH + 5):
            assert a.send(b"%d" % number, b.address)
        await b.readable()
        assert trio.current_time() == 0.01
        got = b.receive()
        assert len(got) == MAX_BATCH
        got += b.receive()
        assert got == [(b"%d" % number, a.address) for number in range(MAX_BATCH + 5)]
        assert b.receive() == []


async def test_failed_send_returns_false(autojump_clock: MockClock) -> None:
    async with pair() as (_, a, b):
        assert not a.send(bytes(65_508), b.address)
        assert not a.send(b"x", Address("::1", 1))
        a.close()
        a.close()
        assert not a.send(b"x", b.address)
        with pytest.raises(trio.ClosedResourceError):
            await a.readable()


async def test_closed_port_sends_icmp_unless_host_is_down(autojump_clock: MockClock) -> None:
    async with pair() as (udp, a, b):
        for _ in range(2):
            a.send(b"x", b.address)
        b.close()
        await a.readable()
        assert trio.current_time() == 0.02
        assert a.refused() == [(b.address, b"x")] * 2
        assert a.refused() == []
        udp.silent.add(b.address.host)
        a.send(b"x", b.address)
        with trio.move_on_after(1) as waited:
            await a.readable()
        assert waited.cancelled_caught
        udp.bind(b.address).close()  # the host is back up
        a.send(b"x", b.address)
        await a.readable()
        assert a.refused() == [(b.address, b"x")]


async def test_in_flight_datagram_reaches_rebound_socket(autojump_clock: MockClock) -> None:
    async with pair() as (udp, a, b):
        b.close()
        a.send(b"x", b.address)
        await trio.sleep(0.005)
        again = udp.bind(b.address)
        b.close()  # must not release the address, which now belongs to the new socket
        await again.readable()
        assert again.receive() == [(b"x", a.address)]
        again.close()


async def test_receive_buffer_is_bounded(autojump_clock: MockClock) -> None:
    async with pair() as (udp, a, b):
        udp.paused.add(b.address.host)
        capacity = BUFFER_BYTES // (1000 + BOOKKEEPING_BYTES)
        for _ in range(capacity + 10):
            a.send(bytes(1000), b.address)
        with trio.move_on_after(1) as waited:
            await b.readable()
        assert waited.cancelled_caught
        assert udp.medium.tally["overflow"] == 10
        udp.paused.clear()
        await b.readable()
        assert sum(len(b.receive()) for _ in range(math.ceil(capacity / MAX_BATCH))) == capacity
        a.send(b"x", b.address)
        await trio.sleep(1)
        assert len(b.receive()) == 1


async def test_second_reader_raises_busy_resource_error(autojump_clock: MockClock) -> None:
    async with pair() as (_, a, _b), trio.open_nursery() as nursery:
        nursery.start_soon(a.readable)
        await trio.sleep(1)
        with pytest.raises(trio.BusyResourceError):
            await a.readable()
        nursery.cancel_scope.cancel()


async def test_ephemeral_ports_can_be_exhausted(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossipgroups.testing.sockets.LAST_PORT", 49_153)
    async with pair() as (udp, _a, _b):
        bound = [udp.bind(Address("10.0.0.1", 0)) for _ in range(2)]
        with pytest.raises(OSError, match="no port is free"):
            udp.bind(Address("10.0.0.1", 0))
        bound[1].close()
        assert udp.bind(Address("10.0.0.1", 0)).address.port == 49_153
        for address in list(udp.sockets):
            udp.sockets[address].close()


def test_per_sender_rng_is_independent_of_other_traffic() -> None:
    a, b, c = (Address(f"10.0.0.{number}", 1) for number in (1, 2, 3))

    def deliveries(others: int) -> list[bool]:
        medium, rng = Medium(random.Random(1), Line(loss=0.5)), random.Random(2)
        delivered = []
        for _ in range(100):
            delivered.append(bool(medium.carry(a, b, 9, 0.0, rng)))
            for _ in range(others):
                medium.carry(c, b, 9, 0.0)
        return delivered

    assert deliveries(0) == deliveries(3)
    assert len(set(deliveries(0))) == 2


def test_link_conditions_are_validated_on_assignment() -> None:
    network = SimulatedNetwork(hosts=["alpha"])
    with pytest.raises(InvalidValue, match=r"invalid link conditions 0\.3; pass a Line"):
        network.line = 0.3  # type: ignore[assignment]
    with pytest.raises(InvalidValue, match=r"invalid link conditions 0\.8"):
        network.egress["alpha"] = 0.8  # type: ignore[assignment]
    for access in (network.egress.__getitem__, network.ingress.__delitem__):
        with pytest.raises(KeyError, match="no link conditions are set for alpha"):
            access("alpha")
