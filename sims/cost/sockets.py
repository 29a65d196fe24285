"""Benchmarks pings over loopback sockets, with the peers in a separate process.

The node uses the library's socket in a loop like that of the gossip thread. Only this process's user and
system CPU time is counted. Peers send the next burst once they have all received their acks.
"""

import multiprocessing
import socket
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from selectors import EVENT_READ, DefaultSelector

import trio

from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import KeyRing
from gossipgroups.protocol.wire.messages import Ping
from gossipgroups.transport.udp.binding import open_datagrams
from gossipgroups.transport.udp.kernel import KernelDatagrams
from sims.cost.scene import Scene

LOOPBACK = Address("127.0.0.1", 0)
RECEIVE_TIMEOUT = 60.0
"""Seconds to wait for a datagram before failing. The first wait includes the start of the peers' process."""


def send_pings(socks: Sequence[socket.socket], target: Address, bursts: Sequence[Sequence[bytes]]) -> None:
    """Send each burst, one datagram per socket, and wait for all replies.

    Raises `TimeoutError` if a reply is missing.
    """
    for burst in bursts:
        for sock, datagram in zip(socks, burst, strict=True):
            sock.sendto(datagram, target)
        for sock in socks:
            sock.settimeout(RECEIVE_TIMEOUT)
            sock.recv(2048)


def serve_pings(scene: Scene, datagrams: KernelDatagrams, counts: Sequence[int]) -> list[float]:
    """Reply to batches of pings whose sizes are `counts`, and return the microseconds per ping of each.

    Raises `TimeoutError` if the pings stop arriving.
    """
    costs = []
    with DefaultSelector() as selector:
        selector.register(datagrams.descriptor, EVENT_READ)
        for count in counts:
            started_at, received = time.process_time(), 0
            while received < count:
                if not selector.select(RECEIVE_TIMEOUT):
                    raise TimeoutError(
                        f"timed out after {RECEIVE_TIMEOUT:g} s with {received} of {count} pings received"
                    )
                datagrams.woken = True
                batch = datagrams.receive()
                received += len(batch)
                for datagram, target in scene.next_turn(batch):
                    datagrams.send(datagram, target)
            costs.append((time.process_time() - started_at) / received * 1e6)
    return costs


def socket_costs(nodes: int, keys: KeyRing | None, members: int, count: int, runs: int) -> list[float]:
    """Return each run's microseconds per ping and ack, with `members` peers pinging concurrently."""
    return trio.run(_measure, nodes, keys, members, count, runs)


async def _measure(nodes: int, keys: KeyRing | None, members: int, count: int, runs: int) -> list[float]:
    with ExitStack() as stack:
        socks = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(members)]
        for sock in socks:
            sock.bind(LOOPBACK)
        with closing(open_datagrams(LOOPBACK)) as datagrams:
            assert isinstance(datagrams, KernelDatagrams)
            sources = [Address(*sock.getsockname()) for sock in socks]
            scene = Scene(nodes, keys, datagrams.address, sources)
            ping = Ping(7, scene.digest, 0)
            bursts = [
                [scene.datagram_from(peer.node_id, ping) for peer in scene.members[:members]]
                for _ in range(count * runs)
            ]
            client = multiprocessing.get_context("spawn").Process(
                target=send_pings, args=(socks, datagrams.address, bursts)
            )
            client.start()
            costs = serve_pings(scene, datagrams, [count * members] * runs)
            client.join()
    return costs
