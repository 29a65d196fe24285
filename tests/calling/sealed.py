"""A cluster with keys on loopback, for the tests of sealed calls."""

import asyncio
import json
import os
import uuid
from collections import Counter
from contextlib import AsyncExitStack
from functools import wraps

import httpx2
import uvicorn

from gossipgroups import Key, KeyRing, get_coordinator
from gossipgroups.api.base import latest_handle_of
from gossipgroups.calling import AsyncGroupTransport, Server
from gossipgroups.calling.rules.choice import SEALED_PORT
from gossipgroups.calling.tls.keychain import REMOVAL_GRACE, Keychain
from tests.support.waiting import LIMIT

GROUP = "agents"
OLD, NEW = Key(bytes([1]) * 32), Key(bytes([2]) * 32)


def in_asyncio(test):
    """Run a test in a new loop, which is uvloop's if its parameter `loop` says so."""

    @wraps(test)
    def run(**arguments):
        module = __import__(arguments.get("loop", "asyncio"))
        module.run(asyncio.wait_for(test(**arguments), LIMIT))

    return run


async def until(condition):
    while not condition():
        await asyncio.sleep(0.01)


class App:
    """Describes each request. `/echo` returns the body, and `/held` stays open until `release` is set."""

    def __init__(self):
        self.paths, self.release = [], asyncio.Event()

    async def __call__(self, scope, receive, send):
        if scope["type"] == "lifespan":
            return
        self.paths.append(scope["path"])
        if scope["type"] == "websocket":
            await receive()
            await send({"type": "websocket.accept"})
            while (message := await receive())["type"] == "websocket.receive":
                await send({"type": "websocket.send", "text": f"{scope['scheme']} {message['text']}"})
            return
        parts = [await receive()]
        while parts[-1].get("more_body"):
            parts.append(await receive())
        await send({"type": "http.response.start", "status": 200, "headers": []})
        if scope["path"] == "/held":
            await send({"type": "http.response.body", "body": b" ", "more_body": True})
            await self.release.wait()
        description = {
            "scheme": scope["scheme"],
            "version": scope["http_version"],
            "port": scope["client"][1],
        }
        body = json.dumps(description).encode()
        if scope["path"] == "/echo":
            body = b"".join(part.get("body", b"") for part in parts)
        await send({"type": "http.response.body", "body": body})


class Cluster(AsyncExitStack):
    """Its first node is the seed. Without local sockets, nodes may differ in their keys as hosts do."""

    def __init__(self):
        super().__init__()
        self.name, self.nodes, self.app = uuid.uuid4().hex, [], App()

    async def join(self, name, *keys):
        seeds = [str(node.node.address) for node in self.nodes[:1]]
        os.environ[variable := f"KEYS_{self.name}_{name}"] = KeyRing(keys or [OLD]).text
        self.callback(os.environ.pop, variable)
        url = f"gossip:///{self.name}?bind=127.0.0.1:0&local_socket=0&keys=env:{variable}"
        coordinator = get_coordinator(url, name, seeds=seeds)
        self.nodes.append(await self.enter_async_context(coordinator))
        return coordinator

    def create_server(self, coordinator, **options):
        options = {"port": 0, "log_config": None, "lifespan": "off", "ws": "wsproto"} | options
        return Server(uvicorn.Config(self.app, **options), coordinator, GROUP)

    async def serve(self, coordinator, *, admits_anyone=False, **options):
        server = self.create_server(coordinator, **options)
        if admits_anyone:
            server.admit_anyone()
        await self.enter_async_context(server.in_lifespan())
        self.callback(self.app.release.set)
        return server

    async def client_of(self, coordinator, http=httpx2, inner=None):
        transport = AsyncGroupTransport(coordinator, GROUP, transport=inner)
        client = http.AsyncClient(transport=transport, base_url=f"http://{GROUP}", timeout=LIMIT)
        return await self.enter_async_context(client)

    async def wait_for_keys(self, *keys):
        """Wait until every node sees these keys on every node, as an operator does with `keys list`."""
        expected = {tuple(key.id for key in keys)}
        await until(lambda: {each.key_ids for node in self.nodes for each in node.nodes()} == expected)

    async def switch_to_new_key(self):
        for node in self.nodes:
            await node.add_key(NEW)
        await self.wait_for_keys(OLD, NEW)
        for node in self.nodes:
            await node.use_key(NEW.id)
        await self.wait_for_keys(NEW, OLD)

    async def remove_old_key(self):
        for node in self.nodes:
            await node.remove_key(OLD.id)
        await self.wait_for_keys(NEW)


def context_of(caller, member, key=OLD):
    """Return the context that `Clients` would pass to `connect`."""
    keychain = Keychain(lambda: latest_handle_of(caller))
    return keychain.credentials_for(key).create_context_for(member.node.node_id)


async def rotate_under_load(cluster, *calls):
    """Rotate the key while two tasks keep making each call, and until the old connections must have ended."""

    async def keep_calling(call):
        while not has_ended:
            await call()
            counts[call] += 1

    async def wait_for_progress():
        counts.clear()
        await until(lambda: all(counts[call] > 10 for call in calls))

    counts, has_ended = Counter(), False
    async with asyncio.TaskGroup() as tasks:
        for call in calls * 2:
            tasks.create_task(keep_calling(call))
        await wait_for_progress()
        await cluster.switch_to_new_key()
        await cluster.remove_old_key()
        keys = latest_handle_of(cluster.nodes[-1]).keys
        await until(lambda: keys.seconds_since_removal(OLD) > REMOVAL_GRACE + 1)
        await wait_for_progress()
        has_ended = True


def port_of(server):
    return server.capabilities.get(SEALED_PORT) or server.capabilities["port"]


def connect_http(host, port, tls=None):
    url = f"{'https' if tls else 'http'}://{host}:{port}"
    return httpx2.AsyncClient(base_url=url, verify=tls or False, trust_env=False, timeout=None)
