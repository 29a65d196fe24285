"""Small TCP applications, each with an optional bug. `tests.testing.search_cost` searches for the bugs.

Each function takes a schedule, and plays the correct application unless `buggy` is set.
"""

import asyncio
import contextlib
import json
import socket
import time
from itertools import count

HOSTS = ("server", "one", "two")
NETWORK_ERRORS = (OSError, asyncio.IncompleteReadError)
BUGS = {}


def bug(play):
    BUGS[play.__name__] = play
    return play


class World:
    """One server and two clients, which must succeed again after the faults, and record no violation."""

    def __init__(self):
        self.succeeded_at, self.violations = {}, []

    def clients_make_progress(self, up):
        return "server" not in up or all(
            time.monotonic() - self.succeeded_at.get(host, -99) < 20 for host in up - {"server"}
        )

    def play(self, schedule, handle, client, background=None, listen=None):
        async def guarded(reader, writer):
            with contextlib.suppress(*NETWORK_ERRORS, asyncio.CancelledError), contextlib.closing(writer):
                await handle(reader, writer)

        async def program(host):
            if host == "server":
                where = {"sock": listen()} if listen else {"host": "0.0.0.0", "port": 9000}
                with contextlib.closing(await asyncio.start_server(guarded, **where)):
                    await (background() if background else asyncio.Event().wait())
            while True:
                with contextlib.suppress(*NETWORK_ERRORS):
                    await client(host)
                await asyncio.sleep(4)

        schedule.play(
            program,
            backend="asyncio",
            sockets=True,
            final=lambda up: not self.violations,
            after_calm=self.clients_make_progress,
            within=30,
        )

    def record_success(self, host):
        self.succeeded_at[host] = time.monotonic()


@contextlib.asynccontextmanager
async def connect():
    reader, writer = await asyncio.wait_for(asyncio.open_connection("server", 9000, limit=1 << 22), 3)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()


async def slow_echo(reader, writer):
    while line := await reader.readline():
        await asyncio.sleep(0.2)
        writer.write(line)


@bug
def missing_timeout(schedule, buggy):
    """A client waits for a reply without a timeout."""
    world = World()

    async def client(host):
        async with connect() as (reader, writer), asyncio.timeout(None if buggy else 3):
            writer.write(b"q\n")
            await reader.readuntil()
            world.record_success(host)

    world.play(schedule, slow_echo, client)


@bug
def read_is_a_whole_message(schedule, buggy):
    """A client expects one read to return a whole reply of 20 kB."""
    world, reply = World(), json.dumps({"text": "x" * 20_000}).encode() + b"\n"

    async def handle(reader, writer):
        await reader.readline()
        writer.write(reply)
        await writer.drain()

    async def client(host):
        async with connect() as (reader, writer), asyncio.timeout(3):
            writer.write(b"q\n")
            if data := await (reader.read(65536) if buggy else reader.readuntil()):
                json.loads(data)
                world.record_success(host)

    world.play(schedule, handle, client)


@bug
def retry_not_idempotent(schedule, buggy):
    """The server repeats an order that a client has retried."""
    world, done, numbers = World(), [], count()

    async def handle(reader, writer):
        order = await reader.readuntil()
        await asyncio.sleep(1)
        if order in done and buggy:
            world.violations.append(order)
        done.append(order)
        writer.write(b"ok\n")

    async def client(host):
        order = b"%d\n" % next(numbers)
        for _ in range(3):
            with contextlib.suppress(*NETWORK_ERRORS):
                async with connect() as (reader, writer), asyncio.timeout(2):
                    writer.write(order)
                    await reader.readuntil()
                    return world.record_success(host)

    world.play(schedule, handle, client)


@bug
def stale_pooled_connection(schedule, buggy):
    """After a timeout the connection is used again, so a late reply answers the next request."""
    world = World()

    async def client(host):
        async with connect() as (reader, writer):
            for number in count():
                writer.write(request := b"%d\n" % number)
                with contextlib.suppress(TimeoutError) if buggy else contextlib.nullcontext():
                    if await asyncio.wait_for(reader.readuntil(), 2) != request:
                        world.violations.append(number)
                    world.record_success(host)
                await asyncio.sleep(4)

    world.play(schedule, slow_echo, client)


def publisher(schedule, size, mode, client_timeout=3):
    world, writers = World(), []

    async def handle(reader, writer):
        writers.append(writer)
        try:
            await reader.read()
        finally:
            writers.remove(writer)

    async def publish():
        while True:
            for writer in writers.copy():
                writer.write(b"x" * size + b"\n")
                if mode == "drain":
                    with contextlib.suppress(OSError):
                        await writer.drain()
                elif writer.transport.get_write_buffer_size() > 100_000:
                    if mode == "none":
                        world.violations.append("buffer")
                    else:
                        writer.transport.abort()
            await asyncio.sleep(1)

    async def client(host):
        async with connect() as (reader, _):
            while True:
                await asyncio.wait_for(reader.readuntil(), client_timeout)
                world.record_success(host)

    world.play(schedule, handle, client, publish)


@bug
def no_drain(schedule, buggy):
    """5 kB/s to each subscriber; the check bounds the write buffer at 100 kB."""
    publisher(schedule, 5000, "none" if buggy else "drop")


@bug
def lost_subscriber_stalls_all(schedule, buggy):
    """The publisher drains each subscriber in turn, at 5 kB/s."""
    publisher(schedule, 5000, "drain" if buggy else "drop")


@bug
def end_of_stream_means_complete(schedule, buggy):
    """A reply of 500 kB is read until the end of the stream, and stored without a check of its length."""
    world, size = World(), 500_000

    async def handle(reader, writer):
        writer.write(bytes(size))
        await writer.drain()

    async def client(host):
        async with connect() as (reader, _), asyncio.timeout(30):
            if data := await (reader.read() if buggy else reader.readexactly(size)):
                if len(data) == size:
                    world.record_success(host)
                else:
                    world.violations.append(len(data))

    world.play(schedule, handle, client)


@bug
def subscriber_without_heartbeat(schedule, buggy):
    """A subscriber only reads, so it never notices that the server's machine has rebooted."""
    publisher(schedule, 10, "drop", None if buggy else 3)


@bug
def drain_means_delivered(schedule, buggy):
    """A client takes a drained write for a stored order."""
    world, stored, numbers = World(), set(), count()

    async def handle(reader, writer):
        stored.add(await reader.readuntil())
        writer.write(b"ok\n")

    async def client(host):
        async with connect() as (reader, writer), asyncio.timeout(3):
            writer.write(order := b"%d\n" % next(numbers))
            await writer.drain()
            if not buggy:
                await reader.readuntil()
        world.record_success(host)
        await asyncio.sleep(10)
        if order not in stored:
            world.violations.append(order)

    world.play(schedule, handle, client)


@bug
def no_reuse_address(schedule, buggy):
    """The server binds without `SO_REUSEADDR`, so a quick restart fails."""
    world = World()

    def listen():
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, not buggy)
        sock.bind(("0.0.0.0", 9000))
        return sock

    async def handle(reader, writer):
        writer.write(b"hello\n")

    async def client(host):
        async with connect() as (reader, _), asyncio.timeout(3):
            await reader.read()
            world.record_success(host)

    world.play(schedule, handle, client, listen=listen)
