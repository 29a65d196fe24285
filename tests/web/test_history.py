"""The live page's history of nodes and members, in virtual time."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

import gossipgroups as gg
from gossipgroups.protocol.registers import GroupRegister
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.runtime.history import HistoryEntries
from gossipgroups.testing import SimulatedNetwork
from gossipgroups.web.live import _describe_entry, _state
from gossipgroups.web.moves import Moves


async def run_node(name, seeds, group, task_status):
    async with gg.open_coordinator(name, bind="0.0.0.0:7946", seeds=seeds) as coordinator:
        if group:
            await coordinator.join_group(group, create=True)
        task_status.started(coordinator)
        await trio.sleep_forever()


@asynccontextmanager
async def hosts(*seeds):
    """Yield a network, and a function that starts a node on the host of its name."""

    async def start(name, group=None):
        return await nursery.start(network.run, name, partial(run_node, name, seeds, group))

    with SimulatedNetwork(seed=1, hosts=["page", "alice", "bob", "carol"]) as network:
        async with trio.open_nursery() as nursery:
            yield network, start
            nursery.cancel_scope.cancel()


def lines_of(coordinator):
    _, entries = coordinator._handle.status.history
    return [_describe_entry(entry).partition(" (")[0] for entry in entries]


async def wait_for_line(coordinator, text):
    with trio.move_on_after(120):
        while not any(text in line for line in lines_of(coordinator)):
            await trio.sleep(0.1)
        return
    pytest.fail(f"{text!r} is not in {lines_of(coordinator)}")


@pytest.mark.long
@pytest.mark.parametrize("seeds", [["page:7946"], ["page:7946", "bob:7946"]], ids=["sole seed", "two seeds"])
async def test_restarted_node_tells_what_it_found_from_what_happened(autojump_clock, seeds):
    async with hosts(*seeds) as (network, start):
        first = await start("page")
        alice = await start("alice", "g")
        await start("bob", "g")
        await wait_for_line(first, "g: bob joined")
        assert lines_of(first)[:4] == [
            "this node started",
            "node alice joined",
            "g: group created",
            "g: alice joined",
        ]
        network.crash("page")
        await wait_for_line(alice, "node page failed")

        page = await start("page")
        await wait_for_line(page, "g: found")
        await start("carol", "g")
        await wait_for_line(page, "g: carol joined")
        await alice.leave_group("g")
        await wait_for_line(page, "g: alice is gone")
        await alice.join_group("g")
        await wait_for_line(page, "g: alice joined")
        lines = lines_of(page)
        assert lines[0] == "this node started"
        assert [line for line in lines if line.startswith("g: ")] == [
            "g: found 2 members: 'alice', 'bob'",
            "g: carol joined",
            "g: alice is gone",
            "g: alice joined",
        ]
        assert "node carol joined" in lines
        if len(seeds) > 1:  # a sole seed starts alone, and its peers then rejoin it
            assert not {"node alice joined", "node bob joined"} & set(lines)


@pytest.mark.long
async def test_job_that_a_restarted_seed_finds_has_not_just_started(autojump_clock):
    async def wait_for_page(coordinator, moves):
        with trio.fail_after(120):
            while "alice" not in str(_state(coordinator, moves, has_gap=False)["jobs"]):
                await trio.sleep(0.1)

    async with hosts("page:7946") as (network, start), trio.open_nursery() as jobs:
        first = await start("page")
        alice = await start("alice", "g")
        is_running = trio.Event()

        async def work():
            is_running.set()
            await trio.sleep_forever()

        jobs.start_soon(gg.run_in_one, alice, "g", work)
        await is_running.wait()
        await wait_for_page(first, Moves())
        network.crash("page")
        await wait_for_line(alice, "node page failed")
        moves = Moves()
        moves.update(Snapshot(), [])  # the page was open before the node had met anybody
        await wait_for_page(await start("page"), moves)
        assert not moves.rows
        jobs.cancel_scope.cancel()


@pytest.mark.parametrize(("delay", "is_listed"), [(0, False), (3600, True)])
async def test_download_without_an_event_does_not_hide_a_later_change(autojump_clock, delay, is_listed):
    entries, event = HistoryEntries(gg.Config()), gg.GroupCreated("g", True)
    entries.note_download([GroupRegister("g", 1)])
    await trio.sleep(delay)
    assert (event in entries.make([event], Snapshot(), is_starting=False)) == is_listed


async def test_suspect_recovers_but_a_dead_node_joins_again(autojump_clock):
    async with hosts("page:7946") as (network, start):
        page = await start("page")
        await start("alice")
        await start("bob")
        network.pause("alice", busy=True)
        await wait_for_line(page, "node alice is suspected")
        network.resume("alice")
        await wait_for_line(page, "node alice recovered")

        network.pause("bob")
        await wait_for_line(page, "node bob failed")
        network.resume("bob")
        with trio.fail_after(120):
            while lines_of(page).count("node bob joined") < 2:
                await trio.sleep(0.1)
        assert [line for line in lines_of(page) if "recovered" in line] == ["node alice recovered"]
