"""How `check` and `nodes --seeds` resolve and contact seeds."""

from math import inf

import pytest
import trio

from gossipgroups import Address, SeedsUnreachable, open_coordinator
from gossipgroups.cli.check.command import resolve_seeds
from gossipgroups.cli.options import node_options
from gossipgroups.cli.query.remote import observe
from gossipgroups.discovery.seeds import SYSTEM
from gossipgroups.transport.udp.kernel import KernelDatagrams
from tests.support.commands import connection_of
from tests.support.nodes import a_peer
from tests.support.waiting import free_port


def connection_to(url):
    return connection_of(node_options, url)


async def test_observer_does_not_spin_on_closed_port(monkeypatch):
    reads = []
    receive = KernelDatagrams.receive
    monkeypatch.setattr(KernelDatagrams, "receive", lambda self: reads.append(self) or receive(self))
    with pytest.raises(SeedsUnreachable):
        await observe(connection_to(f"gossip://127.0.0.1:{free_port()}?join_timeout=0.3"))
    assert len(reads) < 10


async def test_observer_does_not_call_a_seed_silent_that_has_sent_its_cookie(monkeypatch):
    async def receive_only_a_cookie(observer, seeds, endpoint):
        observer.node = a_peer(1)

    monkeypatch.setattr("gossipgroups.cli.query.remote._query", receive_only_a_cookie)
    with pytest.raises(SeedsUnreachable, match="a seed replied"):
        await observe(connection_to("gossip://127.0.0.1"))


async def test_observer_retries_missing_and_stale_answers(monkeypatch):
    answers = iter([[], ["127.0.0.2"]])

    async def look_up(name):
        return next(answers, ["127.0.0.1"])

    monkeypatch.setattr(SYSTEM, "look_up", look_up)
    async with open_coordinator("seed", seeds=()) as seed:
        url = f"gossip://seed:{seed.node.address.port}?join_timeout=30&bind=127.0.0.1:0"
        assert (await observe(connection_to(url))).node.address == seed.node.address


async def test_check_resolves_concurrently_within_join_timeout(monkeypatch, autojump_clock):
    async def look_up(name):
        await trio.sleep(inf if name == "hung" else 15)
        return ["10.0.0.1"]

    monkeypatch.setattr(SYSTEM, "look_up", look_up)
    found = await resolve_seeds(("hung:1", "slow:2"), "default", 20)
    assert found == {"hung:1": (), "slow:2": (Address("10.0.0.1", 2),)}
    assert trio.current_time() == 20
