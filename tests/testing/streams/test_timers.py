"""When a simulated connection gives up, and that it delivers everything unless it does."""

import errno
import random
import socket

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from trio.testing import MockClock

from gossipgroups.testing import Constant, Exponential, Line
from tests.testing.streams.errors import fails_with
from tests.testing.streams.links import SERVER, fill, is_silent, read_to_end, set_options, simulated_link

needs_linux_options = pytest.mark.skipif(
    not hasattr(socket, "TCP_USER_TIMEOUT"), reason="uses Linux's options"
)
REDIS = {"SO_KEEPALIVE": 1, "TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}
"""The defaults of redis-py."""
DAY = 86_400


async def seconds_until_timeout(call, *args):
    began = trio.current_time()
    with fails_with(errno.ETIMEDOUT), trio.fail_after(DAY):
        await call(*args)
    return pytest.approx(trio.current_time() - began, abs=0.1)


@pytest.mark.long
@needs_linux_options
@pytest.mark.parametrize("fault", ["partition", "pause"])
@pytest.mark.parametrize(
    ("options", "data", "seconds"),
    [
        ({}, b"x", 924.6),
        ({"TCP_USER_TIMEOUT": 3000}, b"x", 3.2),
        ({"TCP_USER_TIMEOUT": 2_000_000}, b"x", 2000.2),
        ({"SO_KEEPALIVE": 1}, b"", 7200 + 9 * 75),
        (REDIS, b"", 45),
        (REDIS, b"x", 924.6),  # no probes are sent while data is unacknowledged
        (REDIS | {"TCP_USER_TIMEOUT": 58_000}, b"", 60),
    ],
)
async def test_time_until_an_unreachable_peer_is_given_up(autojump_clock, fault, options, data, seconds):
    async with simulated_link() as link:
        client, _ = await link.pair(**options)
        if fault == "pause":
            link.network.pause("server")
        else:
            link.partition()
        await client.send(data)
        assert await seconds_until_timeout(client.recv, 1) == seconds


@needs_linux_options
@pytest.mark.parametrize(
    ("options", "seconds"), [({}, 102.2), ({"TCP_SYNCNT": 2}, 7), ({"TCP_USER_TIMEOUT": 2500}, 2.5)]
)
async def test_time_until_a_connect_is_given_up(autojump_clock, options, seconds):
    async with simulated_link() as link:
        client = await link.socket("client")
        set_options(client, **options)
        link.partition()
        assert await seconds_until_timeout(client.connect, SERVER) == seconds


@needs_linux_options
async def test_keepalive_counts_from_the_latest_segment_and_can_be_changed(autojump_clock):
    async with simulated_link() as link:
        client, server = await link.pair(**REDIS)
        await trio.sleep(20)
        await server.send(b"x")
        await client.recv(1)
        link.partition()
        assert await is_silent(client, 28)
        set_options(client, SO_KEEPALIVE=0)
        assert await is_silent(client, DAY)
        link.heal()
        set_options(client, SO_KEEPALIVE=1)
        await trio.sleep(1)
        link.partition()
        set_options(client, TCP_KEEPIDLE=11)
        assert await seconds_until_timeout(client.recv, 1) == 10 + 15


@needs_linux_options
async def test_kernel_of_a_busy_host_answers_keepalives(autojump_clock):
    async with simulated_link() as link:
        client, _ = await link.pair(**REDIS)
        link.network.pause("server", busy=True)
        assert await is_silent(client, 600)


@needs_linux_options
async def test_paused_machine_sends_no_keepalives(autojump_clock):
    async with simulated_link() as link:
        client, server = await link.pair(REDIS)
        link.network.pause("server")
        await trio.sleep(600)
        link.network.resume("server")
        await client.send(b"x")
        assert await server.recv(1) == b"x"
        assert await is_silent(server, 600)


async def test_peer_may_refuse_data_for_hours_if_it_answers_probes(autojump_clock):
    async with simulated_link() as link:
        client, server = await link.pair()
        accepted = await fill(client)
        assert 1 << 20 <= accepted < 1_400_000
        await trio.sleep(7200)
        link.partition()  # which loses the window update
        received = len(await server.recv(accepted))
        await trio.sleep(1)
        link.heal()
        client.close()
        with trio.fail_after(200):
            assert received + len(await read_to_end(server)) == accepted


@pytest.mark.parametrize(("seconds", "arrives"), [(45, True), (110, False)])
async def test_closed_socket_gives_up_sooner(autojump_clock, seconds, arrives):
    async with simulated_link() as link:
        client, server = await link.pair()
        link.partition()
        client.close()
        await trio.sleep(seconds)
        link.heal()
        assert await is_silent(server, DAY) != arrives


async def test_machine_that_goes_down_forgets_the_data_of_an_earlier_process(autojump_clock):
    async with simulated_link() as link:
        client, server = await link.pair()
        link.partition()
        await server.send(b"x")
        link.network.crash("server")
        await link.socket("server")
        await link.reboot(server)
        link.heal()
        assert await is_silent(client, DAY)


async def test_handshake_that_a_reboot_interrupts_ends_in_a_reset(autojump_clock):
    async def reboot():
        await trio.sleep(1)
        await link.reboot(None)
        link.heal()

    async with simulated_link() as link, trio.open_nursery() as nursery:
        await link.listen()
        client = await link.socket("client")
        link.cut(to="client")
        nursery.start_soon(reboot)
        await client.connect(SERVER)
        with fails_with(errno.ECONNRESET), trio.fail_after(10):
            await client.recv(1)


async def test_send_buffer_grows_until_a_distant_link_is_used_well(autojump_clock):
    async def send(sock):
        async with trio.SocketStream(sock) as stream:
            await stream.send_all(bytes(10_000_000))

    async with simulated_link() as link, trio.open_nursery() as nursery:
        link.network.line = Line(latency=Constant(0.05))
        client, server = await link.pair()
        nursery.start_soon(send, server)
        with trio.fail_after(3):  # a buffer of the first size would take 21 s
            assert len(await read_to_end(client)) == 10_000_000


async def test_acknowledgements_add_nothing_to_a_round_trip(autojump_clock):
    async with simulated_link() as link:
        link.network.line = Line(latency=Exponential(0.1))
        client, server = await link.pair()
        began = trio.current_time()
        for sender, receiver in [(client, server), (server, client)] * 250:
            await sender.send(b"x")
            await receiver.recv(1)
        assert (trio.current_time() - began) / 500 == pytest.approx(0.1, rel=0.2)


@pytest.mark.long
@settings(max_examples=60)
@given(
    seed=st.integers(0, 1000),
    sizes=st.lists(st.sampled_from([1, 1448, 5000, 70_000]), min_size=1, max_size=6),
    buffer=st.sampled_from([1, 20_000, 200_000]),
    faults=st.lists(st.sampled_from(["client", "server", "loss", "pause", "calm"]), max_size=6),
)
def test_both_streams_arrive_whole_after_any_faults(seed, sizes, buffer, faults):
    data = random.Random(seed).randbytes(sum(sizes))

    async def send(sock):
        stream, start = trio.SocketStream(sock), 0
        for size in sizes:
            await stream.send_all(data[start : start + size])
            await trio.sleep(size % 3 / 10)
            start += size
        await stream.send_eof()

    async def receive(sock, delay):
        await trio.sleep(delay)
        assert await read_to_end(sock) == data

    def apply(link, fault):
        if fault == "loss":
            link.network.line = Line(loss=0.4, latency=Exponential(0.1))
        elif fault == "pause":
            link.network.pause("server")
        elif fault == "calm":
            link.network.line = Line()
            link.network.resume("server")
            link.heal()
        else:
            link.cut(to=fault)

    async def main():
        async with simulated_link(seed) as link:
            client, server = await link.pair({"SO_RCVBUF": buffer})
            with trio.fail_after(30):
                async with trio.open_nursery() as nursery:
                    for sock, delay in ((client, 0), (server, 1)):
                        nursery.start_soon(send, sock)
                        nursery.start_soon(receive, sock, delay)
                    for fault in (*faults, "calm"):
                        apply(link, fault)
                        await trio.sleep(0.45)

    trio.run(main, clock=MockClock(autojump_threshold=0))
