"""The program of a `Peer`: the members, servers and echoes that the sections measure against."""

import asyncio
import json
import os
import socket
import sys
import threading
import time
import traceback
from collections.abc import Coroutine
from contextlib import AsyncExitStack
from datetime import datetime
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

import trio

from gossipgroups import (
    KeySet,
    get_coordinator,
    open_coordinator,
    run_every,
    run_keys,
    run_shards,
    start_every,
)
from sims.interfaces.baselines import LOOPBACK, kinship_config
from sims.interfaces.hosts import CAPABILITIES, CLUSTER, url_of
from sims.processes.cluster import WORKER_TIMEOUT

BODIES = {"/small": b"ok", "/large": bytes(1 << 20)}
REPLY = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"


async def application(scope: Any, receive: Any, send: Any) -> None:
    body = BODIES[scope["path"]]
    headers = [(b"content-length", b"%d" % len(body))]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": body})


class Responder(asyncio.BufferedProtocol):
    """Answers requests without a body. It parses nothing, so that it leaves the processor to the caller."""

    def __init__(self) -> None:
        self._buffer = bytearray(4096)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def get_buffer(self, sizehint: int) -> bytearray:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._transport.write(REPLY * self._buffer.count(b"\r\n\r\n", 0, nbytes))


class Services:
    """What a `Peer` can do. One counter follows either its watch's events, or its running jobs."""

    def __init__(self) -> None:
        self._stack = AsyncExitStack()
        self._tasks: list[asyncio.Task[object]] = []
        self._count = 0
        self._delays: list[tuple[float, float]] = []
        self._has_counted = asyncio.Event()

    def _start_task(self, coroutine: Coroutine[Any, Any, object]) -> None:
        self._tasks.append(asyncio.create_task(coroutine))

    def _add_to_count(self, step: int) -> None:
        self._count += step
        self._has_counted.set()

    async def wait_for_count(self, least: int = 0) -> int:
        async with asyncio.timeout(WORKER_TIMEOUT):
            while self._count < least:
                self._has_counted.clear()
                await self._has_counted.wait()
        return self._count

    async def read_resident_bytes(self) -> int:
        return int(Path("/proc/self/statm").read_text("ascii").split()[1]) * os.sysconf("SC_PAGE_SIZE")

    # Members.

    async def start(self, seed: str | None = None, *, is_plain: bool = False) -> str:
        """Start a node, and return its address."""
        coordinator = get_coordinator(url_of("", is_plain=is_plain), seeds=seed or ())
        self._coordinator = await self._stack.enter_async_context(coordinator)
        return str(coordinator.node.address)

    async def read_name(self) -> str:
        return self._coordinator.node.name

    async def count_sent_bytes(self) -> int:
        return int(self._coordinator.stats()["sent_bytes"])

    async def join(self, group: str) -> None:
        self._coordinator.answer(group, "echo", lambda sender, value: value)
        self._coordinator.answer_owner(group, "echo", lambda sender, value, target: value)
        await self._coordinator.join_group(group, CAPABILITIES, create=True)

    async def host(self, group: str, count: int) -> None:
        names = [f"member-{number}" for number in range(count)]
        for name in names:
            self._coordinator.answer(group, "echo", lambda sender, value: value, member_id=name)
        for request in [
            self._coordinator.join_group(group, CAPABILITIES, member_id=name, create=True) for name in names
        ]:
            await request

    async def watch(self, group: str) -> None:
        self._coordinator.watch_group(group, lambda event: self._add_to_count(1))

    async def start_job(self, group: str, kind: str, count: int) -> None:
        async def job(part: object) -> None:
            self._add_to_count(1)
            try:
                await asyncio.Event().wait()
            finally:
                self._add_to_count(-1)

        if kind == "shards":
            self._start_task(run_shards(self._coordinator, group, count, job))
        else:
            self._keys = KeySet(range(count))
            self._start_task(run_keys(self._coordinator, group, self._keys, job))

    async def replace_keys(self, first: int) -> None:
        self._keys.replace(range(first, first + len(self._keys)))

    async def start_periodic_jobs(self, seed: str, host: str, count: int, period: float) -> None:
        """Start a node too, because trio needs a coordinator of its own kind."""

        def note_start(tick: datetime, stop: object = None) -> None:
            self._delays.append((tick.timestamp(), time.time() - tick.timestamp()))

        async def job(tick: datetime) -> None:
            note_start(tick)

        async def run_in_trio() -> None:
            async with open_coordinator(str(os.getpid()), seeds=seed, cluster=CLUSTER) as coordinator:
                await coordinator.join_group("all", create=True)
                async with trio.open_nursery() as nursery:
                    for key in keys:
                        nursery.start_soon(partial(run_every, coordinator, "all", period, job, key=key))

        keys = [f"job-{number}" for number in range(count)]
        if host == "trio":
            threading.Thread(target=trio.run, args=[run_in_trio]).start()
            return
        await self.start(seed)
        await self.join("all")
        for key in keys:
            if host == "asyncio":
                self._start_task(run_every(self._coordinator, "all", period, job, key=key))
            else:
                start_every(self._coordinator, "all", period, note_start, key=key)

    async def take_delays(self) -> list[tuple[float, float]]:
        """Return the tick of each periodic run since the last call, and the seconds until it began."""
        delays, self._delays = self._delays, []
        return delays

    async def cancel_job(self) -> None:
        task = self._tasks.pop()
        task.cancel()
        await asyncio.wait([task])

    # HTTP servers.

    async def host_responders(self, group: str, count: int) -> dict[str, int]:
        """Host members that each have a port of their own, and return those ports."""
        ports = {}
        for number in range(count):
            server = await asyncio.get_running_loop().create_server(Responder, LOOPBACK)
            name, port = f"member-{number}", server.sockets[0].getsockname()[1]
            await self._coordinator.join_group(group, {"port": port}, member_id=name, create=True)
            ports[name] = port
        return ports

    async def serve_http(self, group: str | None, *, is_sealed: bool = False) -> int:
        """Run a `Server` in a group, or else plain uvicorn, and return its port."""
        import uvicorn  # noqa: PLC0415  (only some sections need it)

        from gossipgroups.calling import Server  # noqa: PLC0415

        config = uvicorn.Config(
            application, port=0, http="h11", lifespan="off", log_level="error", timeout_keep_alive=75
        )
        server = uvicorn.Server(config) if group is None else Server(config, self._coordinator, group)
        if isinstance(server, Server) and not is_sealed:
            server.admit_anyone()
        self._start_task(server.serve())
        async with asyncio.timeout(WORKER_TIMEOUT):
            while not server.started:
                await asyncio.sleep(0.01)
        return int(server.servers[0].sockets[0].getsockname()[1])

    async def serve_probes(self, port: int) -> int:
        """Become one of the workers that serve `make_app` on a port, and return that port."""
        import uvicorn  # noqa: PLC0415

        from gossipgroups.web import make_app  # noqa: PLC0415

        probes = make_app(self._coordinator, ready=lambda: True)
        config = uvicorn.Config(probes, http="h11", lifespan="off", log_level="error", timeout_keep_alive=600)
        listener = socket.create_server((LOOPBACK, port), reuse_port=True)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._start_task(uvicorn.Server(config).serve([listener]))
        return int(listener.getsockname()[1])

    # Baselines.

    async def echo_datagrams(self) -> int:
        class Echo(asyncio.DatagramProtocol):
            def datagram_received(self, data: bytes, address: Any) -> None:
                transport.sendto(data, address)

        transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(Echo, (LOOPBACK, 0))
        return int(transport.get_extra_info("sockname")[1])

    async def echo_through_redis(self, url: str, channel: str, copies: int = 1) -> None:
        """Publish each message of a channel on the channel `replies`."""
        client = import_module("redis.asyncio").from_url(url)
        subscription = client.pubsub(ignore_subscribe_messages=True)
        await subscription.subscribe(channel)
        await subscription.get_message(timeout=WORKER_TIMEOUT)  # the confirmation

        async def echo() -> None:
            async for message in subscription.listen():
                for _ in range(copies):
                    await client.publish("replies", message["data"])

        self._start_task(echo())

    async def start_kinship(self, key: str, count: int = 1, seed: str | None = None) -> str:
        """Start nodes of kinship, and return the address of their seed."""
        for number in range(count):
            node = import_module("kinship").Cluster(kinship_config(f"member-{os.getpid()}-{number}", key))
            await self._stack.enter_async_context(node)
            await node.set_meta({name: str(value) for name, value in CAPABILITIES.items()})
            if seed is None:
                seed = str(node.local.addr)
            else:
                await node.join([seed])
        assert seed is not None
        return seed


async def serve() -> None:
    """Answer requests until the input ends or one fails. The process then exits without any cleanup."""
    services = Services()
    try:
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, args, kwargs = json.loads(line)
            print(json.dumps(await getattr(services, name)(*args, **kwargs)), flush=True)
    except Exception:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(serve())
