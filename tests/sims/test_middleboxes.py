"""The firewalls and the port forwarding of the search for network faults behave like real ones."""

import pytest
import trio
from trio.testing import MockClock

from gossipgroups import Address, Config
from gossipgroups.protocol.swim.connections import Attempt, TcpEvent
from gossipgroups.testing import Line
from gossipgroups.transport.tcp import binding
from sims.jobs.network.libraries import CHECKOUT
from sims.jobs.network.middleboxes import FirewalledNetwork

CLIENT, SERVER, PUBLIC = Address("10.0.0.1", 7000), Address("10.0.0.2", 7001), Address("192.0.2.1", 7001)


class Pair:
    """A client, and a server behind NAT."""

    def __init__(self, network):
        self.network = network
        network.forward(PUBLIC.host, SERVER)
        self.socket, self.client = self.open(CLIENT)
        self.server_socket, _ = self.open(SERVER)

    def open(self, address):
        self.network.libraries[address] = CHECKOUT
        socket = self.network._udp.bind(address)
        return socket, self.network.connections(socket, Config())

    def connect(self, *, is_watch=True):
        self.attempt = Attempt(PUBLIC, 1, is_watch=is_watch)
        self.client.maintain((self.attempt,))

    def reject(self):
        self.network.cut(CLIENT.host, SERVER.host)
        self.network.rejected.add((CLIENT.host, SERVER.host))

    async def events_within(self, seconds):
        await trio.sleep(seconds)
        changes = self.client.changes()
        assert all(attempt == self.attempt for attempt, _ in changes)
        return [event for _, event in changes]


def simulate(script, idle_timeout=None):
    async def main():
        with FirewalledNetwork(1, ["client", "server"], Line(), idle_timeout) as network:
            return await script(Pair(network))

    return trio.run(main, clock=MockClock(autojump_threshold=0))


@pytest.mark.parametrize(
    ("policy", "at_once", "later"),
    [(None, [TcpEvent.OPENED], []), ("refused", [TcpEvent.REFUSED], []), ("dropped", [], [TcpEvent.FAILED])],
)
def test_forwarded_port_opens_unless_tcp_is_closed(policy, at_once, later):
    async def script(pair):
        pair.network.closed_to_tcp[SERVER.host] = policy
        pair.connect()
        return await pair.events_within(1), await pair.events_within(130)

    assert simulate(script) == (at_once, later)


def test_rejecting_firewall_answers_like_a_closed_port():
    async def script(pair):
        pair.reject()
        pair.connect()
        pair.socket.send(b"ping", PUBLIC)
        return await pair.events_within(1), pair.socket.refused(), pair.server_socket.receive()

    assert simulate(script) == ([TcpEvent.REFUSED], [(PUBLIC, b"ping")], [])


@pytest.mark.parametrize(("is_watch", "event"), [(True, TcpEvent.FAILED), (False, TcpEvent.ENDED)])
def test_only_a_watch_tells_a_reset_from_a_closure(is_watch, event):
    async def script(pair):
        pair.connect(is_watch=is_watch)
        await pair.events_within(1)
        pair.reject()
        assert not await pair.events_within(1)
        pair.network.reset_rejected()
        return await pair.events_within(1)

    assert simulate(script) == [event]


@pytest.mark.parametrize(
    ("keepalive", "at_once", "later"), [(200, [TcpEvent.ENDED], []), (300, [], [TcpEvent.FAILED])]
)
def test_closure_passes_a_forgetful_firewall_only_with_timely_keepalives(
    keepalive, at_once, later, monkeypatch
):
    async def script(pair):
        pair.connect()
        await pair.events_within(500)
        pair.network.crash(SERVER)
        return await pair.events_within(1), await pair.events_within(500)

    monkeypatch.setattr(binding, "KEEPALIVE_SECONDS", keepalive)
    monkeypatch.setattr(binding, "KEEPALIVE_RETRY_SECONDS", 75)
    assert simulate(script, idle_timeout=240) == (at_once, later)


def test_keepalive_to_a_rebooted_host_fails_the_watch():
    async def script(pair):
        pair.connect()
        await pair.events_within(1)
        pair.network.crash(SERVER.host, silent=True)
        pair.open(SERVER)
        return await pair.events_within(binding.KEEPALIVE_SECONDS)

    assert simulate(script) == [TcpEvent.FAILED]
