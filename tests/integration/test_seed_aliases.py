"""A seed that is named by an address that it does not advertise, in virtual time."""

from contextlib import asynccontextmanager
from random import Random

import pytest
import trio

import gossipgroups as gg
from gossipgroups.testing import Line, Uniform
from sims.harness.coordinators import open_coordinators
from sims.jobs.fleet.aliases import ALIAS_KINDS, Aliases

KEYS = gg.KeyRing([gg.Key(b"a" * 32)])
GROUPS = [str(number).ljust(250, "x") for number in range(480)]
"""120 kB, which is several replies."""


@asynccontextmanager
async def aliased_seed(kind, line=Line(), **options):
    """Yield hosts on which "seed" runs, and its alias."""
    async with open_coordinators(1, (), line) as hosts:
        for number, name in enumerate(("seed", "worker", "next"), 1):
            hosts.network.name(name, f"10.0.0.{number}")
        hosts.network._udp.translation = aliases = Aliases(kind, 7946)
        await hosts.start("seed", seeds=["seed"], **options)
        yield hosts, aliases.make_alias("10.0.0.1")


def drops(hosts):
    return sum(process.coordinator.stats()["refused"].get("elsewhere", 0) for process in hosts.up.values())


@pytest.mark.parametrize("keys", [None, KEYS], ids=["plain", "encrypted"])
@pytest.mark.parametrize("kind", ALIAS_KINDS)
async def test_start_through_an_alias_gets_a_large_state(kind, keys, autojump_clock):
    async with aliased_seed(kind, keys=keys) as (hosts, alias):
        async with trio.open_nursery() as nursery:
            for group in GROUPS:
                nursery.start_soon(hosts.up["seed"].coordinator.create_group, group)
        began = trio.current_time()
        worker = await hosts.start("worker", seeds=[alias], keys=keys)
        assert trio.current_time() - began < gg.Config.lan().join_retry, "the start needed a retry"
        assert len(worker.get_groups()) == len(GROUPS)
        await trio.sleep(12)
        assert drops(hosts) == 0


@pytest.mark.parametrize("kind", ALIAS_KINDS)
async def test_new_seed_behind_the_alias_of_a_live_one_is_found_promptly(kind, autojump_clock):
    """It is a cluster of its own until then, and its jobs wait only for so long."""
    async with aliased_seed(kind) as (hosts, alias):
        worker = await hosts.start("worker", seeds=[alias])
        await trio.sleep(20)
        assert drops(hosts) == 0
        await hosts.start("next", seeds=["next"])
        hosts.network._udp.translation._machines[alias] = "10.0.0.3"
        await trio.sleep(1.4)
        assert {node.name for node in worker.nodes()} == {"seed", "worker", "next"}


@pytest.mark.parametrize("latency", [0.0005, 0.1])
@pytest.mark.parametrize("keys", [None, KEYS], ids=["plain", "encrypted"])
async def test_running_node_meets_a_new_seed_behind_a_proxy_without_drops(keys, latency, autojump_clock):
    options = {"keys": keys, "config": gg.Config.wan()}
    line = Line(latency=Uniform(0.9 * latency, 1.1 * latency))
    async with aliased_seed("proxy", line, **options) as (hosts, alias):
        worker = await hosts.start("worker", seeds=[alias], **options)
        await worker.create_group("g")
        await hosts.stop("seed").exited.wait()
        seed = await hosts.start("next", seeds=["next"], **options)
        hosts.network._udp.translation._machines[alias] = "10.0.0.3"
        await trio.sleep(15)
        assert "g" in seed.get_groups()
        assert drops(hosts) == 0


async def test_cookie_from_an_alias_is_accepted_once(autojump_clock):
    async with aliased_seed("address") as (hosts, alias):
        worker, sent = await hosts.start("worker", seeds=[alias]), []
        await trio.sleep(3)
        udp = hosts.network._udp
        udp.on_send = sent.append
        await trio.sleep(3)
        udp.on_send = None
        await trio.sleep(0.1)
        replies = [packet for packet in sent if packet.target == worker.node.address]
        for packet in replies:
            udp.send(packet, len(packet.datagram), Random(0))
        await trio.sleep(0.1)
        assert worker.stats()["refused"]["replayed"] == len(replies)


async def test_node_that_advertises_a_wrong_address_joins_no_group(autojump_clock):
    async with aliased_seed("address") as (hosts, _):
        seed, events = hosts.up["seed"].coordinator, []
        await seed.create_group("g")
        seed.watch_join_group("g", events.append)
        worker = await hosts.start("worker", seeds=["seed"], advertise="10.0.0.9:7946")
        await worker.join_group("g", wait=False)
        await trio.sleep(10)
        assert events == []
        assert drops(hosts) > 0


@pytest.mark.parametrize("keys", [None, KEYS], ids=["plain", "encrypted"])
@pytest.mark.parametrize("workers", [1, 3])
async def test_seed_behind_a_published_port_learns_that_it_lacks_advertise(workers, keys, autojump_clock):
    """Until it does, it keeps evicting the workers, and its log blames their links."""
    names = [f"worker-{number}" for number in range(workers)]
    async with open_coordinators(1, ("seed", "gateway", *names)) as hosts:
        seed = await hosts.start("seed", seeds=["seed"], keys=keys)
        await seed.join_group("g", create=True)
        hosts.network.translate("seed", "gateway", {7946: 7946})
        async with seed.events() as events:
            for name in names:
                hosts.launch(name, seeds=["gateway"], keys=keys, start_alone=True)
            with trio.fail_after(15):
                async for event in events:
                    if isinstance(event, gg.AddressUnreachable):
                        break
