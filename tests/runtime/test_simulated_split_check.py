"""A simulated start looks for a node that shares no key with it, on its own simulated host only."""

import time
from functools import partial

import pytest
import trio

from gossipgroups import Config, InvalidValue, Key, KeyRing, get_coordinator, open_coordinator
from gossipgroups.runtime import split_check
from gossipgroups.testing import SimulatedNetwork

A, B = Key(b"a" * 32), Key(b"b" * 32)


@pytest.fixture
def network(monkeypatch):
    def refuse(*arguments):
        pytest.fail("a simulated start used a real socket")

    monkeypatch.setattr(split_check, "query_all", refuse)
    return SimulatedNetwork(hosts=["alpha", "beta"])


async def serve(name, **options):
    async with open_coordinator(name, **options):
        await trio.sleep_forever()


def serve_in_background(url, on_ready):
    with get_coordinator(url, "new", on_ready=on_ready):
        time.sleep(1000)


async def start(**options):
    async with open_coordinator("new", **options) as coordinator:
        return {node.name for node in coordinator.nodes()}


async def run_old(nursery, network, **options):
    nursery.start_soon(network.run, "alpha", partial(serve, "old", **({"keys": KeyRing([A])} | options)))
    await trio.sleep(10)


@pytest.mark.parametrize(
    ("keys", "reason"), [(KeyRing([A]), f"without its keys .{A.id}."), (None, "runs without keys")]
)
async def test_start_beside_a_node_without_a_common_key_is_refused(
    autojump_clock, network, nursery, keys, reason
):
    await run_old(nursery, network, keys=keys)
    with pytest.raises(InvalidValue, match=f"cannot join 'old' .*{reason}"):
        await network.run("alpha", partial(start, keys=KeyRing([B])))


async def test_one_common_key_is_enough(autojump_clock, network, nursery):
    await run_old(nursery, network)
    assert await network.run("alpha", partial(start, keys=KeyRing([A, B]))) == {"old", "new"}


@pytest.mark.parametrize(
    ("host", "options"),
    [
        ("beta", {}),
        ("alpha", {"cluster": "other"}),
        ("alpha", {"config": Config.lan().but(local_socket=False)}),
        ("alpha", {"seeds": ["beta:7946"], "join_timeout": 60}),
    ],
    ids=["another host", "another cluster", "no local socket", "still starting"],
)
async def test_node_is_no_rival(autojump_clock, network, nursery, host, options):
    await run_old(nursery, network, **options)
    assert await network.run(host, partial(start, keys=KeyRing([B]))) == {"new"}


async def test_crashed_node_is_no_rival(autojump_clock, network):
    with network:
        async with open_coordinator("old", keys=KeyRing([A]), bind="10.0.0.1:7946"):
            with pytest.raises(InvalidValue, match="cannot join 'old'"):
                await start(keys=KeyRing([B]), bind="10.0.0.1:0")
            network.crash("alpha")
            assert await start(keys=KeyRing([B]), bind="10.0.0.1:0") == {"new"}


async def test_background_start_pauses_until_the_rival_has_stopped(autojump_clock, network, nursery, caplog):
    ready = []
    async with trio.open_nursery() as old:
        await run_old(old, network)
        new = partial(serve_in_background, "gossip://?keys=plain", ready.append)
        nursery.start_soon(network.run_threads, "alpha", new)
        await trio.sleep(30)
        assert "'new' has paused its start" in caplog.text
        assert not ready
        old.cancel_scope.cancel()
    await trio.sleep(30)
    assert len(ready) == 1
