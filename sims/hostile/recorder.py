"""Records cluster traffic and the node id at each address."""

import socket
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing

import trio

from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.keys import KEY_ID_BYTES
from gossipgroups.protocol.wire.header import HEADER_BYTES, Header, unpack_header
from gossipgroups.protocol.wire.seal import SEALED, TAG_BYTES
from sims.hostile.scene import ATTACKER, Scene
from sims.hostile.wire import Recorded, listening, read_captured

MAX_RECORDS = 20_000
"""Maximum number of recorded datagrams; the oldest are evicted first."""


class Recorder:
    """Stores captured datagrams from one cluster."""

    def __init__(self, scene: Scene) -> None:
        self._names = {scene.address(name): name for name in scene.binds}
        self.records: deque[Recorded] = deque(maxlen=MAX_RECORDS)
        self.fresh: list[Recorded] = []
        """Datagrams captured since this list was last cleared."""
        self.ids: dict[str, NodeId] = {}
        """The node id last seen at each node's address."""

    def take(self, records: list[Recorded]) -> None:
        """Store the captured datagrams that passed between cluster nodes."""
        for record in records:
            if (
                record.source in self._names
                and record.target in self._names
                and len(record.datagram) > HEADER_BYTES
            ):
                self.ids[self._names[record.source]] = header_of(record.datagram).sender
                self.records.append(record)
                self.fresh.append(record)

    def name(self, address: Address) -> str:
        """Return the name of the node at `address`."""
        return self._names[address]


@asynccontextmanager
async def recording(scene: Scene) -> AsyncIterator[Recorder]:
    """Capture traffic from the bridge or the relay for the duration of the block."""
    recorder = Recorder(scene)
    async with trio.open_nursery() as nursery:
        if scene.network is None:
            assert scene.relay is not None
            # Use earlier datagrams only to learn node ids. Some were rejected, so do not replay them.
            recorder.take(scene.relay.records)
            recorder.records.clear()
            nursery.start_soon(_follow, scene.relay.records, recorder.take)
        else:
            nursery.start_soon(_listen, listening(scene.network.hub), recorder)
        yield recorder
        nursery.cancel_scope.cancel()


async def _listen(sock: socket.socket, recorder: Recorder) -> None:
    """Record frames until cancelled. Close the socket here, because a read can follow the cancellation."""
    with closing(sock):
        while True:
            await trio.lowlevel.wait_readable(sock)
            recorder.take(read_captured(sock, f"port{ATTACKER}"))


async def _follow(records: list[Recorded], take: Callable[[list[Recorded]], None]) -> None:
    known = len(records)
    while True:
        await trio.sleep(0.01)
        take(records[known:])
        known = len(records)


def header_of(datagram: bytes) -> Header:
    """Return the plaintext header of a valid datagram."""
    at = 1 + (KEY_ID_BYTES if datagram[0] == SEALED else TAG_BYTES)
    return unpack_header(datagram[at : at + HEADER_BYTES])
