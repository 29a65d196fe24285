"""Coordinators do ordinary work after a table of the runtime has overflowed, or a memory has expired.

`tests/protocol/test_aged_inventory.py` lists the limits.
"""

from collections import Counter
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

import gossipgroups as gg
from gossipgroups.protocol.ids import Address
from gossipgroups.runtime import call_counts, driver, publisher
from gossipgroups.runtime.ask import messages, routing
from gossipgroups.runtime.logs import drop_log, flapping
from gossipgroups.testing import SimulatedNetwork
from gossipgroups.transport.udp.interface import MAX_BATCH
from tests.support.answering import cluster, echo, gather, host
from tests.support.ordinary_work import DETECTION, PROMPT, record_calls


@pytest.fixture
async def network():
    with SimulatedNetwork(1) as network:
        yield network


async def wait(condition, within=PROMPT):
    with trio.fail_after(within):
        while not condition():
            await trio.sleep(0.05)


@asynccontextmanager
async def new_member(index):
    async with gg.open_coordinator(f"n{index}", bind=f"{host(index)}:7946", seeds=host(0)) as member:
        member.answer("g", "t", echo)
        assert await member.join_group("g")
        yield member


async def do_ordinary_work(network, members):
    """The steps of `Cluster.do_ordinary_work` that involve the runtime, through the public API."""
    old = {member.member_id for member in members}
    started = trio.current_time()
    async with new_member(100) as lost:
        async with new_member(101) as stopping:
            everyone = {*old, "n100", "n101"}
            for member in (*members, stopping):
                assert member.get_members("g") == everyone
                assert (await member.ask("g", "t", 1)).values == dict.fromkeys(everyone, 1)
            assert await members[0].update_capabilities("g", "new")
            assert stopping.get_member_capabilities("g", "n0") == "new"
        assert trio.current_time() - started < 2 * PROMPT
        assert lost.get_members("g") == {*old, "n100"}
        network.crash(host(100), silent=True)
        await wait(lambda: all(member.get_members("g") == old for member in members), DETECTION)


@pytest.mark.parametrize("asker", [0, 1], ids=["remote", "local"])
async def test_running_and_queued_requests(network, autojump_clock, monkeypatch, asker):
    async def slow(sender, value):
        await trio.sleep(0.1)
        return value

    monkeypatch.setattr(messages, "MAX_RUNNING", 2)
    monkeypatch.setattr(messages, "MAX_RUNNING_WHILE_ASKING", 4)
    monkeypatch.setattr(messages, "MAX_QUEUED", 3)
    async with cluster(3, slow) as members:
        replies = await gather(*(members[asker].ask("g", "t", to="n1") for _ in range(10)))
        served = (4 if asker == 1 else 2) + 3  # a member's own open calls raise its concurrency
        assert Counter(one.failed.get("n1") for one in replies) == {None: served, "busy": 10 - served}
        await do_ordinary_work(network, members)


async def test_open_routed_requests(network, autojump_clock, monkeypatch):
    async def ask():
        try:
            return await a.ask_owner("g", "t", shard_key=1)
        except gg.AskFailed as error:
            return error.outcome

    async def run_shard(shard):
        await trio.sleep_forever()

    monkeypatch.setattr(routing, "MAX_OPEN_CALLS", 3)
    async with cluster(3) as members, trio.open_nursery() as nursery:
        a, b, _ = members
        b.answer_owner("g", "t", lambda sender, value, target: "served")
        nursery.start_soon(partial(gg.run_shards, b, "g", 1, run_shard))
        for _ in range(2):
            assert Counter(await gather(*(ask() for _ in range(5)))) == {"served": 3, "busy": 2}
        await do_ordinary_work(network, members)
        nursery.cancel_scope.cancel()


async def test_history_of_events(network, autojump_clock, monkeypatch):
    monkeypatch.setattr(publisher, "HISTORY", 4)
    async with cluster(3) as members:
        handle = members[0]._handle
        await wait(lambda: handle.snapshot.sequence > len(handle.status.history[1]) == 4)
        await do_ordinary_work(network, members)
        await wait(lambda: isinstance(handle.status.history[1][-1], gg.MemberLeftGroup))
        times, events = handle.status.history
        assert (len(times), len(events), events[-1].member_id) == (4, 4, "n100")


@pytest.mark.long
async def test_memories_of_a_flapping_node(network, autojump_clock, monkeypatch):
    async def flap():
        for _ in range(flapping.RETURNS):
            network.pause(host(2))
            await wait(lambda: "n2" not in a.get_members("g"), 10)
            network.resume(host(2))
            await wait(lambda: "n2" in a.get_members("g"), 10)

    monkeypatch.setattr(flapping, "MAX_GAP", 15.0)
    async with cluster(3) as members:
        a = members[0]
        for _ in range(2):
            await flap()
            await wait(lambda: list(a._handle.status.flapping) == ["n2"])
            await wait(lambda: not a._handle.status.flapping, 20)
        await do_ordinary_work(network, members)


async def test_wait_for_a_lost_node(network, autojump_clock):
    async with cluster(3) as members:
        handle = members[0]._handle
        network.pause(host(2))
        await wait(lambda: handle.snapshot.may_return, 10)
        await wait(lambda: not handle.snapshot.may_return, gg.Config().return_timeout + 1)
        network.resume(host(2))
        await wait(lambda: all(len(member.get_members("g")) == 3 for member in members), 10)
        await do_ordinary_work(network, members)
        assert len(handle.snapshot.may_return) == 1


async def test_flood_and_its_log(network, autojump_clock, monkeypatch, caplog):
    def report(reason, source):
        node.stats.refused[reason] += 1
        log.report(reason, b"", source, trio.current_time())

    monkeypatch.setattr(driver, "MAX_BATCHES_PER_TURN", 1)
    monkeypatch.setattr(drop_log, "MAX_UNKNOWN_HOSTS", 2)
    monkeypatch.setattr(drop_log, "MAX_KNOWN_HOSTS", 1)
    monkeypatch.setattr(drop_log, "PERSISTENT_WINDOW", 2.0)
    drivers = record_calls(monkeypatch, driver.NodeDriver, "run", when=lambda self: True)
    async with cluster(3) as members:
        (first,), *_ = drivers
        node, log, receive = first.node, first._drop_log, type(first.datagrams).receive
        sources = [Address(host(index), 1) for index in range(8)]
        batches = [[(b"invalid", sources[index % 8]) for index in range(MAX_BATCH)]] * 3
        monkeypatch.setattr(
            type(first.datagrams),
            "receive",
            lambda socket: batches.pop() if batches and socket is first.datagrams else receive(socket),
        )
        await wait(lambda: not batches, 5)
        assert node.stats.refused["version"] == 3 * MAX_BATCH
        for source in sources:
            report("elsewhere", source)
        assert (len(log._logged_known), len(log._logged_unknown), len(log._elsewhere)) == (1, 2, 2)
        await trio.sleep(3)
        report("elsewhere", sources[-1])
        assert log._elsewhere[sources[-1]] == (1, trio.current_time())

        await do_ordinary_work(network, members)
        caplog.clear()
        await trio.sleep(drop_log.LOG_INTERVAL)
        for _ in range(drop_log.PERSISTENT_COUNT):
            report("elsewhere", sources[1])
        assert [record.address for record in caplog.records] == [str(sources[1])]


async def test_recent_calls(network, autojump_clock):
    async with cluster(3) as members:
        handle = members[0]._handle
        for _ in range(call_counts.MAX_RECENT + 1):
            handle.call_counts.count_attempt("g", "n1", "outage", handle.snapshot)
        await do_ordinary_work(network, members)
        handle.call_counts.count_attempt("g", "n1", "succeeded", handle.snapshot)
        *earlier, latest = handle.call_counts.recent()["g"].outcomes["n1"]
        assert (earlier, latest) == (["outage"] * (call_counts.MAX_RECENT - 1), "succeeded")
        assert handle.call_counts.report()["g"]["attempts"]["n1"]["outage"] == call_counts.MAX_RECENT + 1
