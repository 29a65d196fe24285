"""One set of tests for connections between two hosts: in network namespaces, and simulated.

Real times are only bounded from below. `test_timers.py` has the exact times of the simulation.
"""

import errno
import socket

import pytest
import trio
from trio.testing import MockClock

from tests.support.waiting import LIMIT
from tests.testing.streams.errors import fails_with
from tests.testing.streams.links import (
    SERVER,
    RealLink,
    abort,
    fill,
    is_silent,
    read_to_end,
    set_options,
    simulated_link,
)

pytestmark = pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="compares with Linux")
KEEPALIVE = {"SO_KEEPALIVE": 1, "TCP_KEEPIDLE": 1, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 1}


@pytest.fixture(params=[pytest.param("real", marks=pytest.mark.long), "simulated"])
def run(request):
    """A function that runs a script, which receives the link."""

    async def on_real_link(script):
        link = RealLink(request.getfixturevalue("lab"))
        with link.sockets, trio.fail_after(LIMIT):
            await script(link)

    async def on_simulated_link(script):
        async with simulated_link() as link:
            with trio.fail_after(LIMIT):
                await script(link)

    if request.param == "real":
        request.getfixturevalue("lab")
        return lambda script: trio.run(on_real_link, script)
    return lambda script: trio.run(on_simulated_link, script, clock=MockClock(autojump_threshold=0))


@pytest.mark.parametrize(("options", "packet"), [({}, 1448), ({"TCP_MAXSEG": 500}, 500)])
def test_write_arrives_in_parts_only_if_it_exceeds_a_packet(run, options, packet):
    async def script(link):
        link.throttle()
        client, server = await link.pair(**options)
        await server.send(bytes(packet - 12))  # options in the header take the rest
        assert len(await client.recv(65536)) == packet - 12
        short_reads = 0
        for _ in range(10):
            remaining = await server.send(bytes(3 * packet - 36))
            while remaining := remaining - len(await client.recv(65536)):
                short_reads += 1
        assert short_reads > 0

    run(script)


@pytest.mark.parametrize(
    ("options", "least", "most"),
    [({}, 30_000, 100_000), ({"SO_SNDBUF": 4096}, 2000, 20_000), ({"SO_SNDBUF": 200_000}, 150_000, 450_000)],
)
def test_writer_blocks_in_a_partition_and_its_data_outlives_the_close(run, options, least, most):
    async def script(link):
        client, server = await link.pair(**options)
        link.partition()
        accepted = await fill(client)
        assert least <= accepted <= most
        client.close()
        link.heal()
        assert len(await read_to_end(server)) == accepted

    run(script)


def test_limit_on_unsent_data_blocks_a_writer_sooner(run):
    async def script(link):
        client, _ = await link.pair({"SO_RCVBUF": 4096}, SO_SNDBUF=200_000, TCP_NOTSENT_LOWAT=16_384)
        assert 16_384 <= await fill(client) <= 100_000

    run(script)


@pytest.mark.parametrize("is_inherited", [True, False])
def test_small_receive_buffer_blocks_a_writer_until_it_is_read(run, is_inherited):
    async def script(link):
        client, server = await link.pair({"SO_RCVBUF": 40_000} if is_inherited else {}, SO_SNDBUF=20_000)
        if not is_inherited:
            set_options(server, SO_RCVBUF=40_000)
        accepted = await fill(client)
        assert 40_000 < accepted < 200_000
        client.close()
        assert len(await read_to_end(server)) == accepted

    run(script)


def test_cut_of_the_acknowledgements_stalls_a_stream(run):
    async def script(link):
        client, server = await link.pair({"TCP_NODELAY": 1})
        link.cut(to="server")
        for number in range(20):
            await server.send(bytes([number]))
            await trio.sleep(0.1)
        early = await client.recv(99)
        assert len(early) <= 10
        server.close()
        link.heal()
        assert early + await read_to_end(client) == bytes(range(20))

    run(script)


def test_reset_follows_the_data_before_it(run):
    async def script(link):
        for _ in range(20):
            client, server = await link.pair()
            await client.send(b"request")
            await server.recv(1)
            await server.send(b"too large")
            server.close()
            assert await client.recv(99) == b"too large"
            with fails_with(errno.ECONNRESET):
                await client.recv(99)

    run(script)


def test_data_for_a_closed_socket_discards_what_it_has_yet_to_send(run):
    async def script(link):
        client, server = await link.pair(SO_RCVBUF=4096)
        await fill(server)
        server.close()
        await client.send(b"x")
        await trio.sleep(0.1)
        with fails_with(errno.ECONNRESET):
            await read_to_end(client)

    run(script)


def test_lost_reset_is_repeated_only_in_reply_to_a_write(run):
    async def script(link):
        client, server = await link.pair()
        link.partition()
        abort(server)
        await trio.sleep(0.1)
        link.heal()
        assert await is_silent(client, 1)
        await client.send(b"x")
        with fails_with(errno.ECONNRESET):
            await client.recv(1)

    run(script)


def test_blocked_writer_notices_a_reboot(run):
    async def script(link):
        client, server = await link.pair({"SO_RCVBUF": 4096})
        await fill(client)
        await link.reboot(server)
        with fails_with(errno.ECONNRESET):
            await fill(client, LIMIT)

    run(script)


def test_keepalive_spares_a_silent_peer_and_notices_its_reboot(run):
    async def script(link):
        client, server = await link.pair(**KEEPALIVE | {"TCP_KEEPCNT": 3})
        assert await is_silent(client, 1.5)
        await link.reboot(server)
        with fails_with(errno.ECONNRESET):
            await client.recv(1)

    run(script)


def test_keepalive_of_a_listener_ends_an_accepted_connection_in_a_partition(run):
    async def script(link):
        began = trio.current_time()
        _, server = await link.pair(KEEPALIVE)
        link.partition()
        with fails_with(errno.ETIMEDOUT):
            await server.recv(1)
        assert trio.current_time() - began > 1.9

    run(script)


def test_user_timeout_replaces_the_count_of_keepalives(run):
    async def script(link):
        client, _ = await link.pair(**KEEPALIVE | {"TCP_KEEPCNT": 100}, TCP_USER_TIMEOUT=1500)
        link.partition()
        with fails_with(errno.ETIMEDOUT):
            await client.recv(1)

    run(script)


def test_user_timeout_ends_a_write_but_not_an_idle_connection(run):
    async def script(link):
        client, _ = await link.pair(TCP_USER_TIMEOUT=500)
        link.partition()
        assert await is_silent(client, 1)
        began = trio.current_time()
        await client.send(b"x")
        with fails_with(errno.ETIMEDOUT):
            await client.recv(1)
        assert trio.current_time() - began > 0.5

    run(script)


def test_user_timeout_ends_a_wait_for_a_peer_that_does_not_read(run):
    async def script(link):
        client, _ = await link.pair({"SO_RCVBUF": 4096}, TCP_USER_TIMEOUT=500)
        with fails_with(errno.ETIMEDOUT):
            await fill(client, LIMIT)

    run(script)


def test_user_timeout_ends_a_connect(run):
    async def script(link):
        client = await link.socket("client")
        set_options(client, TCP_USER_TIMEOUT=500)
        link.partition()
        with fails_with(errno.ETIMEDOUT):
            await client.connect(SERVER)

    run(script)
