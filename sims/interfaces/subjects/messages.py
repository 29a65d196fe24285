"""Asks beside Redis's publish and subscribe. One subscriber stands in for all hosted members."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial
from importlib import import_module
from typing import Any

from gossipgroups import get_coordinator
from sims.interfaces.baselines import LOOPBACK, run_redis
from sims.interfaces.hosts import open_in_asyncio, url_of
from sims.interfaces.rows import CPU, ELAPSED, Row
from sims.interfaces.services import Services
from sims.interfaces.subjects.idle import start_cluster
from sims.interfaces.timing import Batch, Extent, awaited, compare, looped
from sims.processes.cluster import WORKER_TIMEOUT

NODES, SHARDS, CONCURRENT_ASKS = 3, 64, 32
REDIS, PLAIN_REDIS, UDP = "Redis with TLS", "Redis without TLS", "UDP echo (floor)"


class Echoes(asyncio.DatagramProtocol):
    """The client of the UDP echo."""

    def __init__(self) -> None:
        self._replies: asyncio.Queue[bytes] = asyncio.Queue()

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def datagram_received(self, data: bytes, address: Any) -> None:
        self._replies.put_nowait(data)

    async def ask(self, value: bytes) -> None:
        self._transport.sendto(value)
        await self._replies.get()


@asynccontextmanager
async def _connect_to_redis(url: str, value: bytes) -> AsyncIterator[Any]:
    """Yield a function that publishes the value on a channel, and waits for a number of replies."""
    replies: asyncio.Queue[bytes] = asyncio.Queue()

    async def read_replies() -> None:
        async for message in subscription.listen():
            replies.put_nowait(message["data"])

    async def ask(channel: str, count: int = 1) -> None:
        await client.publish(channel, value)
        for _ in range(count):
            await replies.get()

    async with (
        import_module("redis.asyncio").from_url(url) as client,
        client.pubsub(ignore_subscribe_messages=True) as subscription,
    ):
        await subscription.subscribe("replies")
        await subscription.get_message(timeout=WORKER_TIMEOUT)  # the confirmation
        reader = asyncio.create_task(read_replies())
        try:
            yield ask
        finally:
            reader.cancel()


class Askers:
    """Every interface and every baseline, with the same peers."""

    def __init__(self, stack: ExitStack, extent: Extent) -> None:
        enter = stack.enter_context
        self._hosted, self._value = extent.choose((5, bytes(32)), (50, bytes(32)), (200, bytes(900)))
        self._rounds = extent.rounds
        # Each port has a server of its own, because a server would deliver a reply on both.
        tls_server, plain_server = enter(run_redis()), enter(run_redis())
        seed, peers = start_cluster(stack, NODES)
        self._pids = [tls_server.pid, plain_server.pid, *(peer.pid for peer in peers)]
        self._first = first = peers[0]
        first.call(Services.join, "one")
        first.call(Services.start_job, "one", "shards", SHARDS)
        first.call(Services.host, "hosted", self._hosted)
        for peer in peers:
            peer.call(Services.echo_through_redis, tls_server.tls_url, "all")
        first.call(Services.echo_through_redis, tls_server.tls_url, "one")
        first.call(Services.echo_through_redis, tls_server.tls_url, "hosted", self._hosted)
        first.call(Services.echo_through_redis, plain_server.plain_url, "one")
        first.call(Services.wait_for_count, SHARDS)

        self._in_threads = enter(get_coordinator(url_of(seed), "in-threads"))
        self._in_asyncio, self._run = enter(open_in_asyncio(url_of(seed)))
        self._clients = AsyncExitStack()
        stack.callback(lambda: self._run(self._clients.aclose()))
        self._ask_redis, self._ask_plain_redis = (
            self._run(self._clients.enter_async_context(_connect_to_redis(url, self._value)))
            for url in (tls_server.tls_url, plain_server.plain_url)
        )

    async def _connect_to_echo(self) -> Echoes:
        address = LOOPBACK, self._first.call(Services.echo_datagrams)
        loop = asyncio.get_running_loop()
        transport, echoes = await loop.create_datagram_endpoint(Echoes, remote_addr=address)
        self._clients.callback(transport.close)
        return echoes

    async def _ask(self, group: str, count: int = 1) -> None:
        replies = await self._in_asyncio.ask(group, "echo", self._value)
        assert len(replies.values) == count, replies

    def _compare(self, ours: dict[str, Batch], baselines: dict[str, Batch]) -> Iterator[Row]:
        timings = compare(ours | baselines, self._rounds, self._pids, seconds=0.05)
        for what in ours:
            for baseline in baselines:
                yield timings.row(what, what, baseline, CPU)
            yield timings.row(what, what, REDIS, ELAPSED)

    def compare_single_asks(self) -> Iterator[Row]:
        run, value = self._run, self._value
        over_redis = awaited(run, partial(self._ask_redis, "one"))
        yield from self._compare(
            {"`ask`, asyncio": awaited(run, partial(self._ask, "one"))},
            {UDP: awaited(run, partial(run(self._connect_to_echo()).ask, value)), REDIS: over_redis},
        )
        ask_owner = partial(self._in_asyncio.ask_owner, "one", "echo", value, shard_key="key")
        yield from self._compare(
            {
                "`ask`, threads": looped(lambda: self._in_threads.ask("one", "echo", value).get()),
                "`ask_owner`, asyncio": awaited(run, ask_owner),
            },
            {REDIS: over_redis},
        )

    def compare_concurrent_asks(self) -> Iterator[Row]:
        def concurrently(ask: Callable[[str], Awaitable[None]]) -> Batch:
            return awaited(self._run, partial(ask, "one"), CONCURRENT_ASKS)

        return self._compare(
            {f"{CONCURRENT_ASKS} concurrent asks": concurrently(self._ask)},
            {PLAIN_REDIS: concurrently(self._ask_plain_redis), REDIS: concurrently(self._ask_redis)},
        )

    def compare_asks_of_many(self) -> Iterator[Row]:
        for whom, group, count in (("nodes", "all", NODES), ("hosted members", "hosted", self._hosted)):
            yield from self._compare(
                {f"`ask` of {count} {whom}": awaited(self._run, partial(self._ask, group, count))},
                {REDIS: awaited(self._run, partial(self._ask_redis, group, count))},
            )


def measure(extent: Extent) -> Iterator[Row]:
    with ExitStack() as stack:
        askers = Askers(stack, extent)
        yield from askers.compare_single_asks()
        yield from askers.compare_concurrent_asks()
        yield from askers.compare_asks_of_many()
