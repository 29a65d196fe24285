"""The simulated network for users' tests: their coordinators, unchanged, in virtual time.

Law: nothing here takes time or touches the machine: no socket, thread, resolver or file.
"""

from __future__ import annotations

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


async def in_time(condition: Any, what: object = "", limit: float = 120.0) -> None:
    """Wait for a condition for a while of virtual time."""
    await eventually(condition, what, limit=limit, pause=0.02)


class Agents:
    """One agent a host, as a user would write it; each notes what its callbacks were told."""

    def __init__(self, network: SimulatedNetwork, nursery: trio.Nursery) -> None:
        self.network = network
        self.nursery = nursery
        self.coordinators: dict[str, Coordinator] = {}
        self.told: dict[str, list[tuple[str, str]]] = {}

    async def start(self, *hosts: str, **settings: Any) -> None:
        for host in hosts:
            self.told[host] = []
            await self.nursery.start(self.network.run, host, self._agent, host, settings)

    async def _agent(self, name: str, settings: dict[str, Any], task_status: trio.TaskStatus[None]) -> None:
        settings = {"bind": "0.0.0.0:7946", "seeds": SEEDS} | settings
        async with open_coordinator(name, **settings) as coordinator:
            self.coordinators[name] = coordinator
            told = self.told[name]
            coordinator.watch_join_group("workers", lambda event: told.append(("join", event.member_id)))
            coordinator.watch_leave_group(
                "workers", lambda event: told.append((event.reason, event.member_id))
            )
            await coordinator.join_group("workers", create=True)
            task_status.started()
            await trio.sleep_forever()

    def members(self, host: str) -> set[str]:
        return set(self.coordinators[host].get_members("workers"))

    async def all_hold(self, *members: str, at: tuple[str, ...] = ()) -> None:
        for host in at or members:
            await in_time(
                lambda host=host: self.members(host) == set(members), lambda host=host: self.members(host)
            )

    async def all_told(self, what: tuple[str, str], *hosts: str) -> None:
        for host in hosts:
            await in_time(lambda host=host: what in self.told[host], lambda: (what, self.told))


@pytest.fixture
async def agents(network: SimulatedNetwork) -> AsyncIterator[Agents]:
    async with trio.open_nursery() as nursery:
        yield Agents(network, nursery)
        nursery.cancel_scope.cancel()


# Where coordinators run.


@pytest.mark.parametrize("isolation", ["thread", "task"])
async def test_callbacks_of_five_coordinators_in_the_callers_loop(
    agents: Agents, isolation: Literal["thread", "task"], autojump_clock: MockClock
) -> None:
    await agents.start(*HOSTS, isolation=isolation)
    await agents.all_hold(*HOSTS)
    for number, host in enumerate(HOSTS, 1):  # who came later was not there when it joined
        await agents.all_told(("join", host), *HOSTS[:number])
    await agents.coordinators["h5"].leave_group("workers")
    await agents.all_told(("left", "h5"), *HOSTS)
    assert not [each for each in threading.enumerate() if each.name == "gossipgroups"]
    assert [str(address_of(agents.coordinators[host])) for host in HOSTS] == [
        f"10.0.0.{number}:7946" for number in range(1, 6)
    ]


async def test_numeric_addresses_need_no_host_and_port_0_is_drawn(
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
        assert [str(each) for each in addresses] == [
            "10.9.0.1:7946",
            "10.9.0.2:49152",
            "10.9.0.2:49153",
            "127.0.0.1:49152",
            "127.0.0.1:49153",
            "10.9.0.2:50000",
        ]
        await in_time(lambda: len(first.nodes()) == len(addresses))


async def test_ipv6(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    async with (
        open_coordinator("a", bind="[2001:db8::1]:7946", seeds=()) as a,
        open_coordinator("b", bind="[2001:db8::2]:0", seeds=["[2001:db8::1]:7946"]),
    ):
        await in_time(lambda: len(a.nodes()) == 2)
        network.cut("2001:0db8::1", "2001:db8::2")
        await in_time(lambda: {each.status for each in a.nodes()} == {Status.ALIVE, Status.DEAD})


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
            await in_time(lambda: len(a.nodes()) == 2)
            assert len(c.nodes()) == 1
            network.name("later", "10.0.0.2")
            await in_time(lambda: len(a.nodes()) == 3)
    with pytest.raises(gg.SeedsUnreachable):
        async with open_coordinator("d", seeds=["nowhere:7946"]):
            pass
    with pytest.raises(gg.InvalidValue, match="does not resolve"):
        async with open_coordinator("d", bind="nowhere:7946", seeds=()):
            pass


async def test_hosts_with_translated_addresses_form_a_cluster(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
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
        await in_time(lambda: len(opened) == 4 and all(len(each.nodes()) == 4 for each in opened.values()))
        await trio.sleep(60)
        assert all(node.status is Status.ALIVE for each in opened.values() for node in each.nodes())
        with pytest.raises(gg.SeedsUnreachable):
            async with open_coordinator("outside", bind="10.9.0.1:0", seeds=["10.0.0.1:7946"]):
                pass
        assert network.tally["no way"]
        nursery.cancel_scope.cancel()


async def test_without_seeds_those_of_one_cluster_on_the_network_find_each_other(
    network: SimulatedNetwork, runtime_directory: str, autojump_clock: MockClock
) -> None:
    files = set(Path(runtime_directory).rglob("*"))
    async with (
        open_coordinator("a", bind="10.0.0.1:0") as a,
        open_coordinator("x", bind="10.0.0.1:0", cluster="other") as x,
        open_coordinator("b", bind="10.0.0.2:0"),
    ):
        await in_time(lambda: len(a.nodes()) == 2)
        assert len(x.nodes()) == 1
        network.crash("10.0.0.2")
        async with open_coordinator("c", bind="10.0.0.3:0") as c:
            await in_time(lambda: {"a", "c"} <= {each.name for each in c.nodes()})
    assert set(Path(runtime_directory).rglob("*")) == files


async def test_two_networks_in_two_tasks_do_not_meet(autojump_clock: MockClock) -> None:
    seen: dict[str, set[str]] = {}

    async def pair(name: str) -> None:
        with SimulatedNetwork(seed=1):
            async with (
                open_coordinator(f"{name}1", bind="10.0.0.1:7946", seeds=()) as one,
                open_coordinator(f"{name}2", bind="10.0.0.2:7946", seeds=["10.0.0.1:7946"]),
            ):
                await trio.sleep(30)
                seen[name] = {each.name for each in one.nodes()}

    async with trio.open_nursery() as nursery:
        nursery.start_soon(pair, "a")
        nursery.start_soon(pair, "b")
    assert seen == {"a": {"a1", "a2"}, "b": {"b1", "b2"}}


async def test_a_network_inside_another_is_the_one_used(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async def look() -> str:
        async with open_coordinator("a", bind="10.0.0.1:7946", seeds=()) as inner:
            return str(address_of(inner))

    async with open_coordinator("a", bind="10.0.0.1:7946", seeds=()):
        with SimulatedNetwork() as other:
            assert await look() == "10.0.0.1:7946"
            assert await network.run("h2", other.run, "10.0.0.7", _bind_anywhere) == "10.0.0.7"
            assert await network.run("h2", _bind_anywhere) == "10.0.0.2"


async def _bind_anywhere() -> str:
    async with open_coordinator("x", seeds=()) as coordinator:
        return address_of(coordinator).host


async def test_outside_of_the_block_it_is_the_kernels_network(autojump_clock: MockClock) -> None:
    with SimulatedNetwork() as network:
        inside = open_coordinator("a", bind="10.0.0.1:7946", seeds=())
        a = await inside.__aenter__()
    assert current_network.get() is KERNEL
    with pytest.raises(OSError, match=r"cannot bind UDP 10\.0\.0\.1"):
        async with open_coordinator("b", bind="10.0.0.1:7946", seeds=(), isolation="task"):
            pass
    # What was opened inside goes on, and so do the network's faults.
    await a.create_group("still")
    with network:
        async with open_coordinator("b", bind="10.0.0.2:7946", seeds=["10.0.0.1:7946"]) as b:
            await in_time(lambda: b.get_groups() == {"still"})
    await inside.__aexit__(None, None, None)


# Programs on hosts.


async def test_a_program_on_a_host_is_at_its_address_and_gives_its_result(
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


async def test_an_address_is_bound_once(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    async with open_coordinator("a", bind="10.0.0.1:7946", seeds=()):
        with pytest.raises(OSError, match=r"cannot bind UDP 10\.0\.0\.1:7946") as caught:
            async with open_coordinator("b", bind="10.0.0.1:7946", seeds=()):
                pass
    assert caught.value.errno == errno.EADDRINUSE
    async with open_coordinator("b", bind="10.0.0.1:7946", seeds=()):
        pass


async def test_the_blocking_api_says_that_it_cannot(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    coordinator = gg.get_coordinator("gossip://", "a")
    with pytest.raises(gg.InvalidValue, match="open_coordinator"):
        coordinator.start()
    with pytest.raises(gg.InvalidValue, match="open_coordinator"):
        await trio.to_thread.run_sync(coordinator.start)
    assert not coordinator.is_started


# Faults.


@pytest.mark.parametrize("silent", [False, True])
async def test_a_crash_is_a_leave_and_the_program_may_start_again(
    agents: Agents, silent: bool, autojump_clock: MockClock
) -> None:
    network = agents.network
    await agents.start(*HOSTS)
    await agents.all_hold(*HOSTS)
    network.tally.clear()
    since = trio.current_time()
    network.crash("h3", silent=silent)
    others = ("h1", "h2", "h4", "h5")
    await agents.all_told(("failed", "h3"), *others)
    took = trio.current_time() - since
    # Virtual seconds: a closed port is told by the kernel, a machine that is gone has to be found out.
    lan = Config.lan()
    assert (took > 6 * lan.probe_timeout_min + lan.silent_timeout) == silent
    assert bool(network.tally["refused"]) != silent
    assert ("failed", "h1") not in agents.told["h3"]
    await agents.start("h3")
    await agents.all_hold(*HOSTS)


async def test_a_crash_cancels_what_runs_there_and_gives_none(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    results: list[object] = []

    async def keep() -> None:
        results.append(await network.run("h1", trio.sleep_forever))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep)
        await trio.sleep(1)
        network.crash("h1")
    assert results == [None]


async def test_one_process_of_a_host_crashes_by_its_address(
    network: SimulatedNetwork, caplog: pytest.LogCaptureFixture, autojump_clock: MockClock
) -> None:
    async with trio.open_nursery() as nursery:
        ended: list[str] = []

        async def program(name: str, port: int) -> None:
            async with open_coordinator(name, bind=f"127.0.0.1:{port}", seeds=["10.0.0.1:1"]):
                await trio.sleep_forever()

        async def note(name: str, port: int) -> None:
            await network.run("h1", program, name, port)
            ended.append(name)

        async with open_coordinator("watcher", bind="10.0.0.2:1", seeds=()) as watcher:
            for port in (1, 2, 3):
                nursery.start_soon(note, f"p{port}", port)
            watcher_seed = open_coordinator("late", bind="10.0.0.3:1", seeds=["10.0.0.2:1", "10.0.0.1:1"])
            async with watcher_seed:
                await in_time(lambda: len(watcher.nodes()) == 5)
                network.crash(Address("10.0.0.1", 2))
                network.crash("h1:3")

                def statuses() -> dict[str, Status]:
                    return {each.name: each.status for each in watcher.nodes()}

                await in_time(lambda: statuses()["p2"] is statuses()["p3"] is Status.DEAD, statuses)
                assert statuses()["p1"] is Status.ALIVE, statuses()
                await in_time(lambda: sorted(ended) == ["p2", "p3"], ended)
        network.crash("h1")
    assert not [each for each in caplog.records if "p2" in each.getMessage()]


async def test_the_coordinator_of_a_crashed_process_stands_still(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async with open_coordinator("a", bind="10.0.0.1:7946", seeds=()) as a:
        async with open_coordinator("b", bind="10.0.0.2:7946", seeds=["10.0.0.1:7946"]) as b:
            network.crash("10.0.0.2")
            with trio.move_on_after(100) as waited:
                await b.create_group("never")
            assert waited.cancelled_caught
            assert {each.status for each in b.nodes()} == {Status.ALIVE}, "it has done nothing meanwhile"
            left_at = trio.current_time()
        assert trio.current_time() - left_at == pytest.approx(Config.lan().leave_timeout)
        assert a.get_groups() == set()
        assert [each.status for each in a.nodes() if each.name == "b"] == [Status.DEAD]


async def test_a_partition_settles_on_each_side_and_heals(agents: Agents, autojump_clock: MockClock) -> None:
    await agents.start(*HOSTS)
    await agents.all_hold(*HOSTS)
    agents.network.partition({"h1", "h2"}, {"10.0.0.3", "h4"})
    await agents.all_hold("h1", "h2")
    await agents.all_hold("h3", "h4")
    await agents.all_hold("h5")
    await agents.all_told(("failed", "h5"), "h1", "h2", "h3", "h4")
    agents.network.heal()
    await agents.all_hold(*HOSTS)
    assert agents.network.tally["cut"]
    for host in HOSTS:
        assert ("left", host) not in [each for told in agents.told.values() for each in told]


@pytest.mark.usefixtures("untraced_test")
async def test_a_way_that_is_cut_in_one_direction_costs_nobody_its_life(
    agents: Agents, autojump_clock: MockClock
) -> None:
    await agents.start(*HOSTS)
    await agents.all_hold(*HOSTS)
    agents.network.cut("h1", "h2", both=False)
    await trio.sleep(60)
    assert agents.network.tally["cut"]
    assert all(what == "join" for told in agents.told.values() for what, _ in told)


async def test_a_host_that_gets_another_address_fails_nowhere(
    agents: Agents, autojump_clock: MockClock
) -> None:
    network = agents.network
    network.translate("h2", "192.0.2.2", {7946: 7946})
    await agents.start("h1")
    await agents.start("h2", advertise="192.0.2.2:7946")
    await agents.start("h3", "h4")
    await agents.start("h5", bind="10.0.0.5:7946")
    await agents.all_hold(*HOSTS)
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
    assert all(what == "join" for told in agents.told.values() for what, _ in told)
    network.move("h5", "10.9.0.5")  # its coordinator is bound to the old address
    await agents.all_hold("h1", "h2", "h3", "h4")
    await agents.all_hold("h5")


def test_what_is_behind_a_router_follows_its_address() -> None:
    translation = Translation()
    inner, other, published = Address("10.0.0.1", 7946), Address("10.0.0.9", 1), Address("192.0.2.9", 17946)
    translation.add("10.0.0.1", "192.0.2.2", {17946: 7946})
    translation.rename("192.0.2.2", "192.0.2.9")
    assert translation.source(inner, other, 0.0).host == "192.0.2.9"
    assert translation.destination(other, published, 0.0) == inner
    translation.rename("10.0.0.1", "10.0.0.2")
    assert translation.destination(other, published, 0.0) == Address("10.0.0.2", 7946)


async def test_a_paused_host_stands_still_and_comes_back(agents: Agents, autojump_clock: MockClock) -> None:
    network = agents.network
    await agents.start("h1", "h2", "h3")
    await agents.all_hold("h1", "h2", "h3")
    network.pause("h3")
    await agents.all_told(("failed", "h3"), "h1", "h2")
    await agents.coordinators["h1"].update_capabilities("workers", "news")
    asked = trio.Event()

    async def ask() -> None:
        await agents.coordinators["h3"].create_group("asked")
        asked.set()

    agents.nursery.start_soon(ask)
    await trio.sleep(100)
    assert not asked.is_set()
    assert agents.coordinators["h3"].get_member_capabilities("workers", "h1") is None
    network.resume("h3")
    await agents.all_hold("h1", "h2", "h3")
    await in_time(asked.is_set)
    await in_time(lambda: agents.coordinators["h3"].get_member_capabilities("workers", "h1") == "news")
    assert ("failed", "h1") not in agents.told["h3"], "its own timers accused nobody"
    assert agents.coordinators["h3"].stats()["stalls"]


async def test_a_short_pause_is_noticed_by_nobody(agents: Agents, autojump_clock: MockClock) -> None:
    await agents.start("h1", "h2", "h3")
    await agents.all_hold("h1", "h2", "h3")
    agents.network.pause("h3")
    await trio.sleep(1)
    agents.network.resume("h3")
    await trio.sleep(60)
    assert all(what == "join" for told in agents.told.values() for what, _ in told)


async def test_a_coordinator_that_is_stopped_while_paused_leaves(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async with open_coordinator("a", bind="10.0.0.1:7946", seeds=()) as a:
        async with open_coordinator("b", bind="10.0.0.2:7946", seeds=["10.0.0.1:7946"]):
            await in_time(lambda: len(a.nodes()) == 2)
            network.pause("10.0.0.2")
            await trio.sleep(0.5)
        assert [each.status for each in a.nodes() if each.name == "b"] == [Status.LEFT]


async def test_conditions_hold_for_lines_and_hosts(agents: Agents, autojump_clock: MockClock) -> None:
    network = agents.network
    network.line = Line(latency=Constant(0.01), loss=0.2, duplication=0.1, reordering=0.1)
    await agents.start(*HOSTS)
    await agents.all_hold(*HOSTS)
    assert {"lost", "duplicated", "reordered"} <= set(network.tally)
    network.line = Line()
    network.ingress["h2"] = network.egress["10.0.0.2"] = Line(loss=1.0)
    assert network.egress["h2"].loss == network.ingress["10.0.0.2"].loss == 1.0
    assert (list(network.egress), len(network.ingress)) == (["10.0.0.2"], 1)
    await agents.all_told(("failed", "h2"), "h1", "h3", "h4", "h5")
    del network.ingress["h2"], network.egress["h2"]
    assert not network.egress
    await agents.all_hold(*HOSTS)


# Errors.


def test_errors_name_the_value_and_what_to_do() -> None:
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
        with pytest.raises(gg.InvalidValue, match="'gamma' is unknown: the names are alpha, beta, localhost"):
            act()
    with pytest.raises(gg.InvalidValue, match="nothing runs at alpha: no coordinator runs on this network"):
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
    with network, pytest.raises(gg.InvalidValue, match="entered already"), network:
        pass


async def test_a_crash_of_nothing_says_what_there_is(
    network: SimulatedNetwork, autojump_clock: MockClock
) -> None:
    async with open_coordinator("a", bind="h1:7946", seeds=()):
        with pytest.raises(gg.InvalidValue, match=r"nothing runs at h2: there is 10\.0\.0\.1:7946"):
            network.crash("h2")
        with pytest.raises(gg.InvalidValue, match=r"nothing runs at h1:7947"):
            network.crash("h1:7947")


def test_an_error_that_leaves_the_block_tells_the_seed() -> None:
    with pytest.raises(AssertionError) as caught, SimulatedNetwork(seed=11):
        raise AssertionError("wrong")
    assert caught.value.__notes__ == ["on SimulatedNetwork(seed=11)"]


async def test_a_network_belongs_to_one_run_at_a_time(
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


# Reproducible.

SCENARIO = """
import sys, trio
from trio.testing import MockClock
from gossipgroups import open_coordinator
from gossipgroups.testing import Line, SimulatedNetwork

hosts = [f"host-{n}" for n in range(6)]
told = []

async def agent(name):
    async with open_coordinator(name, bind="0.0.0.0:7946", seeds=["host-0", "host-1"]) as coordinator:
        async with coordinator.events() as events:
            await coordinator.join_group("workers", create=True)
            async for event in events:
                told.append((trio.current_time(), name, repr(event)))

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
for each in sorted(told):
    print(*each)
print(*tally)
"""


def test_one_seed_is_one_run_in_every_process() -> None:
    """Virtual times and node ids included, whatever order trio runs its tasks in."""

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
        assert (result.returncode, result.stderr) == (0, "")
        return result.stdout

    first = run(seed=1, hash_seed=0)
    assert "MemberLeftGroup" in first
    assert "NodeFailed" in first
    assert run(seed=1, hash_seed=1) == first
    assert run(seed=2, hash_seed=0) != first


# Sockets.


@asynccontextmanager
async def pair(line: Line = Line(latency=Constant(0.01))) -> AsyncIterator[Any]:  # noqa: B008
    udp = SimulatedUdp(1, line)
    a, b = udp.bind(Address("10.0.0.1", 1)), udp.bind(Address("10.0.0.2", 1))
    yield udp, a, b
    a.close()
    b.close()


async def test_a_datagram_arrives_at_its_time_and_in_order(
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


async def test_what_cannot_be_sent_is_said(autojump_clock: MockClock) -> None:
    async with pair() as (_, a, b):
        assert not a.send(bytes(65_508), b.address)
        assert not a.send(b"x", Address("::1", 1))
        a.close()
        a.close()
        assert not a.send(b"x", b.address)
        with pytest.raises(trio.ClosedResourceError):
            await a.readable()


async def test_a_closed_port_refuses_and_a_machine_that_is_gone_does_not(autojump_clock: MockClock) -> None:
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
        udp.bind(b.address).close()  # the machine is there again
        a.send(b"x", b.address)
        await a.readable()
        assert a.refused() == [(b.address, b"x")]


async def test_who_binds_before_a_datagram_arrives_gets_it(autojump_clock: MockClock) -> None:
    async with pair() as (udp, a, b):
        b.close()
        a.send(b"x", b.address)
        await trio.sleep(0.005)
        again = udp.bind(b.address)
        b.close()  # the address is another's by now
        await again.readable()
        assert again.receive() == [(b"x", a.address)]
        again.close()


async def test_a_buffer_is_bounded(autojump_clock: MockClock) -> None:
    async with pair() as (udp, a, b):
        udp.paused.add(b.address.host)
        room = BUFFER_BYTES // (1000 + BOOKKEEPING_BYTES)
        for _ in range(room + 10):
            a.send(bytes(1000), b.address)
        with trio.move_on_after(1) as waited:
            await b.readable()
        assert waited.cancelled_caught
        assert udp.medium.tally["overflow"] == 10
        udp.paused.clear()
        await b.readable()
        assert sum(len(b.receive()) for _ in range(math.ceil(room / MAX_BATCH))) == room
        a.send(b"x", b.address)
        await trio.sleep(1)
        assert len(b.receive()) == 1


async def test_one_task_waits_for_a_socket(autojump_clock: MockClock) -> None:
    async with pair() as (_, a, _b), trio.open_nursery() as nursery:
        nursery.start_soon(a.readable)
        await trio.sleep(1)
        with pytest.raises(trio.BusyResourceError):
            await a.readable()
        nursery.cancel_scope.cancel()


async def test_a_host_has_a_bounded_number_of_ports(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossipgroups.testing.sockets.LAST_PORT", 49_153)
    async with pair() as (udp, _a, _b):
        ends = [udp.bind(Address("10.0.0.1", 0)) for _ in range(2)]
        with pytest.raises(OSError, match="no port is free"):
            udp.bind(Address("10.0.0.1", 0))
        ends[1].close()
        assert udp.bind(Address("10.0.0.1", 0)).address.port == 49_153
        for address in list(udp.sockets):
            udp.sockets[address].close()


def test_a_senders_own_chance_is_not_touched_by_what_others_send() -> None:
    a, b, c = (Address(f"10.0.0.{number}", 1) for number in (1, 2, 3))

    def fortune(others: int) -> list[bool]:
        medium, chance = Medium(random.Random(1), Line(loss=0.5)), random.Random(2)
        drawn = []
        for _ in range(100):
            drawn.append(bool(medium.carry(a, b, 9, 0.0, chance)))
            for _ in range(others):
                medium.carry(c, b, 9, 0.0)
        return drawn

    assert fortune(0) == fortune(3)
    assert len(set(fortune(0))) == 2


def test_a_line_that_is_none_is_refused_where_it_is_set() -> None:
    network = SimulatedNetwork(hosts=["alpha"])
    with pytest.raises(InvalidValue, match=r"a line is set to 0\.3: give a Line"):
        network.line = 0.3  # type: ignore[assignment]
    with pytest.raises(InvalidValue, match=r"a line is set to 0\.8"):
        network.egress["alpha"] = 0.8  # type: ignore[assignment]
    for forget in (network.egress.__getitem__, network.ingress.__delitem__):
        with pytest.raises(KeyError, match="alpha has no conditions of its own"):
            forget("alpha")
