"""Both ends of a call limit TCP's backoff, on a kernel that can."""

import socket
import sys

import pytest

from gossipgroups import Config
from gossipgroups.calling.retransmission import TCP_RTO_MAX_MS, limit_backoff
from tests.calling.sealed import Cluster, in_asyncio, until


def limit_of(sock):
    return sock.getsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS) / 1000


@pytest.fixture(autouse=True)
def _skip_older_kernels():
    if sys.platform != "linux":
        pytest.skip("needs Linux")
    with socket.socket() as sock:
        try:
            limit_of(sock)
        except OSError:
            pytest.skip("needs Linux 6.15")


@pytest.mark.parametrize(
    ("silent", "returning", "limit"), [(1, 0, 2), (1, 6, 2), (1, 63, 8), (58, 6, 8), (1, 86_400, 120)]
)
def test_limit_grows_with_the_wait_for_a_silent_node(silent, returning, limit):
    with socket.socket() as sock:
        limit_backoff(sock, Config(silent_timeout=silent, return_timeout=returning))
        assert limit_of(sock) == limit


@pytest.mark.long
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
@pytest.mark.parametrize("closer", ["server", "caller"])
@in_asyncio
async def test_both_ends_have_the_limit_until_the_server_closes_its_socket(loop, closer):
    async with Cluster() as cluster:
        server = await cluster.serve(alice := await cluster.join("alice"))
        client = await cluster.client_of(alice)
        reply = await client.post("/")
        (connection,) = server.server_state.connections
        with connection.transport.get_extra_info("socket").dup() as accepted:
            assert limit_of(reply.extensions["network_stream"].get_extra_info("socket")) == 2
            assert limit_of(accepted) == 2
            if closer == "server":
                connection.transport.close()
            else:
                await client.aclose()
            await until(lambda: not server.server_state.connections)
            assert limit_of(accepted) == 120
