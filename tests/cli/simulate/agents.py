"""Programs for `gossipgroups simulate --program`. They know nothing of the simulator."""

import asyncio
import os
import random
import signal
import socket
import time
from functools import partial

import trio

import gossipgroups

URL = "gossip://seeds.shop.invalid:7946/shop?bind=0.0.0.0:7946"


async def hold(shard):
    await trio.sleep_forever()


async def in_trio(host):
    async with gossipgroups.open_coordinator(host, bind="0.0.0.0:7946", seeds=["node1"]) as coordinator:
        await coordinator.join_group("readers", create=True)
        await gossipgroups.run_shards(coordinator, "readers", 6, hold)


async def in_asyncio(host):
    async with gossipgroups.get_coordinator(URL, host) as coordinator:
        await coordinator.join_group("readers", create=True)
        await gossipgroups.run_shards(coordinator, "readers", 6, lambda shard: asyncio.Event().wait())


def in_threads(argv=None):
    """Its member id differs at each start."""
    assert argv is None
    print("starting")
    with gossipgroups.get_coordinator(URL) as coordinator:
        coordinator.join_group("readers", create=True).get()
        gossipgroups.start_shards(coordinator, "readers", 6, lambda shard, stop: stop.wait())
        time.sleep(1e6)


async def with_own_config(host):
    async with gossipgroups.open_coordinator(host, config=gossipgroups.Config.wan()) as coordinator:
        await coordinator.join_group("readers", create=True)
        await trio.sleep_forever()


async def in_two_groups(host):
    """Only two hosts join "planners", and one of them leaves it at time 5."""
    async with gossipgroups.open_coordinator(host) as coordinator:
        await coordinator.join_group("readers", create=True)
        if host != "node3":
            await coordinator.join_group("planners", create=True)
        if host == "node2":
            await trio.sleep_until(30)
            await coordinator.leave_group("planners")
        await trio.sleep_forever()


async def with_hosted_members(host):
    async with gossipgroups.open_coordinator(host) as coordinator:
        for number in range(2):
            await coordinator.join_group("agents", create=True, member_id=f"{host}-agent{number}")
        await trio.sleep_forever()


async def failing(host):
    """The program raises on node2 at time 2, and its job raises once, on node1 at time 4."""

    async def plan():
        if trio.current_time() < 29:
            await trio.sleep_until(29)
            raise KeyError("<b>plan</b>")
        await trio.sleep_forever()

    async with gossipgroups.open_coordinator(host) as coordinator:
        await coordinator.join_group("readers", create=True)
        if host == "node1":
            await gossipgroups.run_in_one(coordinator, "readers", plan, key="planner", retry=True)
        await trio.sleep_until(27 if host == "node2" else 1e6)
        raise ValueError("disk full")


async def failing_key(host):
    async def serve(tenant):
        raise ValueError("bad tenant")

    async with gossipgroups.open_coordinator(host) as coordinator:
        await coordinator.join_group("readers", create=True)
        await gossipgroups.run_keys(coordinator, "readers", gossipgroups.KeySet(["acme"]), serve)


async def with_ticks_and_keys(host, schedule="5s"):
    """Ticks are due at the multiples of 5 s, and their runs take 2 s."""

    async def report(tick):
        await trio.sleep(2)

    tenants = gossipgroups.KeySet(f"tenant-{number}" for number in range(10))
    async with gossipgroups.open_coordinator(host) as coordinator, trio.open_nursery() as jobs:
        await coordinator.join_group("readers", create=True)
        jobs.start_soon(partial(gossipgroups.run_keys, coordinator, "readers", tenants, hold, key="tenants"))
        await gossipgroups.run_every(coordinator, "readers", schedule, report, key="report-of-the-whole-day")


async def with_nightly_job(host):
    await with_ticks_and_keys(host, "0 3 * * *")


async def waiting_for_more(host):
    async with gossipgroups.open_coordinator(host) as coordinator:
        await coordinator.join_group("readers", create=True)
        await trio.sleep_until(26)
        await gossipgroups.run_in_one(coordinator, "readers", trio.sleep_forever, min_members=5)


async def failing_at_random():
    await trio.sleep(random.random())
    raise ValueError("unlucky")


async def interrupted():
    signal.raise_signal(signal.SIGINT)


async def named_by_process():
    async with gossipgroups.open_coordinator(f"worker-{os.getpid()}"):
        await trio.sleep_forever()


async def returning():
    pass


def opening_a_socket():
    one, other = socket.socketpair()
    with one, other:
        one.recv(1)


async def with_two_arguments(host, port):
    pass


async def calling_node1(host):
    await asyncio.start_server(lambda reader, writer: writer.close(), None, 80)
    async with gossipgroups.get_coordinator("gossip://node1?bind=0.0.0.0:7946", host) as coordinator:
        (await asyncio.open_connection("node1", 80))[1].close()
        await coordinator.join_group("readers", create=True)
        await asyncio.Event().wait()
