"""Simulated TCP connections under lasting faults."""

from random import Random

import trio

from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.swim.connections import Attempt, TcpEvent
from gossipgroups.testing import Line
from gossipgroups.testing.sockets import SimulatedUdp

CLIENT, SERVER = Address("10.0.0.1", 1), Address("10.0.0.2", 1)


async def test_connect_times_out_if_every_reply_is_lost(autojump_clock):
    udp = SimulatedUdp(0, Line())
    udp.bind(CLIENT)
    client, server = udp.tcp.open(CLIENT, Random(0)), udp.tcp.open(SERVER, Random(1))
    first, second = Attempt(SERVER, 1), Attempt(SERVER, 2)
    udp.medium.cut(SERVER.host, CLIENT.host, both=False)
    client.maintain([first])
    await trio.sleep(600)
    assert client.changes() == [(first, TcpEvent.FAILED)]
    assert not client.established

    udp.medium.mend()
    client.maintain([second])
    await trio.sleep(1)
    assert client.established == {second}
    server.close()
    await trio.sleep(1)
    assert not client.established
