"""Any process on a listed host answers for that host, in virtual time."""

from contextlib import closing

import pytest
import trio

from gossipgroups import Address, SeedsUnreachable, open_coordinator
from gossipgroups.discovery.doors import DOOR_PORTS, door_port, has_door
from gossipgroups.discovery.local_directory import STALE_SECONDS
from gossipgroups.testing import SimulatedNetwork
from gossipgroups.testing.directory import SharedDirectory


def test_port_is_the_same_in_every_release():
    assert door_port("default") == 55982
    assert all(door_port(name) in DOOR_PORTS for name in ("shop", "é" * 100, "\udcff"))


@pytest.mark.parametrize(
    ("seed", "expected"),
    [
        ("db1:7946", True),
        ("[2001:db8::1]:7946", True),
        ("db1:7947", False),
        ("localhost:7946", False),
        ("127.0.0.1:7946", False),
        ("_gossip._udp.example.com", False),
    ],
)
def test_only_a_host_at_the_default_port_has_a_door(seed, expected):
    assert has_door(seed) is expected


@pytest.fixture
def network():
    return SimulatedNetwork(hosts=["listed", "other"])


async def serve(name, options, task_status=trio.TASK_STATUS_IGNORED):
    async with open_coordinator(name, **{"seeds": ["listed"], **options}) as coordinator:
        with trio.CancelScope() as scope:
            task_status.started((coordinator, scope))
            await trio.sleep_forever()


async def start(nursery, network, host, name, **options):
    async def run(task_status):
        await network.run(host, serve, name, options, task_status)

    return await nursery.start(run)


async def names_seen_from_elsewhere(network, **options):
    async def look():
        async with open_coordinator("new", seeds=["listed"], **options) as coordinator:
            return {node.name for node in coordinator.nodes() if node.status.live} - {"new"}

    return await network.run("other", look)


@pytest.mark.parametrize("how", ["stop", "crash"])
async def test_sibling_takes_the_door_over(autojump_clock, network, how):
    with network:
        async with trio.open_nursery() as nursery:
            first, scope = await start(nursery, network, "listed", "first")
            await start(nursery, network, "listed", "second")
            assert await names_seen_from_elsewhere(network) == {"first", "second"}
            assert first.node.address.port != door_port("default")
            scope.cancel() if how == "stop" else network.crash(first.node.address)
            await trio.sleep(1)
            assert await names_seen_from_elsewhere(network, join_timeout=0.5) == {"second"}
            nursery.cancel_scope.cancel()


async def test_daemon_can_start_beside_the_holder_and_joins_it(autojump_clock, network):
    with network:
        async with trio.open_nursery() as nursery:
            await start(nursery, network, "listed", "worker")
            daemon, _ = await start(nursery, network, "listed", "daemon", bind="0.0.0.0:7946")
            assert {node.name for node in daemon.nodes()} == {"worker", "daemon"}
            nursery.cancel_scope.cancel()


async def test_holder_finds_a_restarted_daemon_that_knows_no_seed(autojump_clock, network):
    with network:
        async with trio.open_nursery() as nursery:
            await start(nursery, network, "listed", "worker")
            for number in range(4):
                daemon, scope = await start(
                    nursery, network, "listed", f"d{number}", bind="0.0.0.0:7946", seeds=()
                )
                await trio.sleep(1.4 if number else 7)
                assert "worker" in {node.name for node in daemon.nodes()}
                scope.cancel()
                await trio.sleep(3)
            nursery.cancel_scope.cancel()


async def test_door_opens_at_the_new_address_of_its_host(autojump_clock, network):
    with network:
        async with trio.open_nursery() as nursery:
            await start(nursery, network, "listed", "worker")
            network.move("listed", "10.9.9.9")
            await trio.sleep(10)
            assert await names_seen_from_elsewhere(network) == {"worker"}
            nursery.cancel_scope.cancel()


async def test_clusters_share_a_listed_host(autojump_clock, network):
    with network:
        async with trio.open_nursery() as nursery:
            for cluster in ("shop", "mail"):
                await start(nursery, network, "listed", cluster, cluster=cluster)
            assert await names_seen_from_elsewhere(network, cluster="mail") == {"mail"}
            nursery.cancel_scope.cancel()


async def test_process_on_an_unlisted_host_cannot_be_the_first(autojump_clock, network):
    with network, pytest.raises(SeedsUnreachable, match="no seed is an address of this machine"):
        await names_seen_from_elsewhere(network)


async def test_port_that_another_program_holds_is_named(autojump_clock, network):
    async def start_beside_it():
        with closing(await network.bind(Address("0.0.0.0", door_port("default")))):
            await serve("worker", {})

    with (
        network,
        pytest.raises(SeedsUnreachable, match=f"does not answer has UDP port {door_port('default')}"),
    ):
        await network.run("listed", start_beside_it)


async def test_entry_for_the_siblings_is_renewed_before_it_looks_stale(autojump_clock, network, monkeypatch):
    scans, addresses = [], SharedDirectory.addresses
    monkeypatch.setattr(SharedDirectory, "addresses", lambda self: scans.append(self) or addresses(self))
    with network:
        async with trio.open_nursery() as nursery:
            await start(nursery, network, "listed", "worker")
            await start(nursery, network, "other", "unlisted")
            await trio.sleep(STALE_SECONDS - 1)
            assert (len(scans), len(set(scans))) == (2, 1)
            nursery.cancel_scope.cancel()


async def test_member_is_found_although_its_own_lookup_does_not_list_its_host(autojump_clock, network):
    with network:
        async with trio.open_nursery() as nursery:
            _, old = await start(nursery, network, "listed", "old")
            await start(nursery, network, "other", "successor")
            await trio.sleep(1)
            old.cancel()
            await trio.sleep(1)
            new, _ = await start(nursery, network, "listed", "new", seeds=["other"])
            assert {node.name for node in new.nodes() if node.status.live} == {"successor", "new"}
            nursery.cancel_scope.cancel()
