"""Real uvicorn servers and their callers on simulated hosts, in virtual time."""

import asyncio
import inspect
import ssl
from contextlib import suppress

import trio
import trio.testing
import uvicorn

import gossipgroups
from gossipgroups.calling import AsyncGroupTransport, Server
from gossipgroups.testing import SimulatedNetwork

GROUP = "agents"
URL = "gossip://seed/shop?bind=0.0.0.0:7946"
HOSTS = ("seed", "client", *"abcd")
SETTLING = 1.0
"""Seconds in which a new server becomes a member."""
UPGRADE = (
    b"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
)
"""The headers that open a WebSocket."""


def client_of(http, coordinator, timeout=None, **options):
    transport = AsyncGroupTransport(coordinator, GROUP, **options)
    return http.AsyncClient(transport=transport, base_url=f"http://{GROUP}", timeout=timeout)


def config_of(app, **options):
    defaults = {"host": "0.0.0.0", "port": 0, "log_config": None, "lifespan": "off", "interface": "asgi3"}
    return uvicorn.Config(app, **defaults | options)


def trusting(certificate):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(certificate)
    return context


async def read_body(receive):
    """Return the request's body, or `None` if the client has disconnected."""
    body = b""
    while (message := await receive())["type"] == "http.request":
        body += message["body"]
        if not message["more_body"]:
            return body
    return None


async def reply(send, text, status=200, headers=()):
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": text.encode()})


class World:
    """Each server answers /reply/N with its name after N seconds, and /stream/N with a line a second."""

    def __init__(self, network, nursery):
        self.network, self._nursery = network, nursery
        self._scopes = {}
        self.statuses = {}
        self.received = []
        """The server, the method and the body of each request."""
        self.servers = {}
        self.exits = {}

    def start(self, host, program):
        """Run an asyncio `program(coordinator)` in the background."""
        scope = self._scopes[host] = trio.CancelScope()

        async def run():
            with scope:
                await self.run(program, host)
            self.exits[host] = trio.current_time()

        self._nursery.start_soon(run)

    def serve(self, name, app=None, config=None, **capabilities):
        async def program(coordinator):
            settings = config_of(app or self._app_of(name), **config or {})
            self.servers[name] = Server(settings, coordinator, GROUP, **capabilities)
            if settings.is_ssl:
                self.servers[name].admit_anyone()
            await self.servers[name].serve()

        self.start(name, program)

    def terminate(self, host):
        """Send SIGTERM."""
        self._scopes[host].cancel()

    def lose(self, host):
        self.network.crash(host, silent=True)

    def later(self, seconds, function, *arguments, **options):
        """Call a function some seconds after a caller that is started now has begun."""

        async def run():
            await trio.sleep(SETTLING + seconds)
            function(*arguments, **options)

        self._nursery.start_soon(run)

    async def call(self, program, backend="asyncio"):
        """Return the result of `program(coordinator)` on the client, once the servers are members."""
        await trio.sleep(SETTLING)
        if backend == "asyncio":
            return await self.run(program, "client")

        async def main():
            options = {"bind": "0.0.0.0:7946", "seeds": ["seed:7946"], "cluster": "shop"}
            async with gossipgroups.open_coordinator("client", **options) as coordinator:
                return await program(coordinator)

        return await self.network.run("client", main)

    async def run(self, program, host):
        async def main():
            async with gossipgroups.get_coordinator(URL, host) as coordinator:
                return await program(coordinator)

        return await self.network.run_asyncio(host, main)

    def _app_of(self, name):
        async def app(scope, receive, send):
            self.received.append((name, scope["method"], await read_body(receive)))
            kind, _, number = scope["path"][1:].partition("/")
            if kind != "stream":
                await asyncio.sleep(float(number or 0))
                await reply(send, name, self.statuses.get(name, 200))
                return
            await send({"type": "http.response.start", "status": 200})
            for _ in range(int(number)):
                await send({"type": "http.response.body", "body": b"x\n", "more_body": True})
                await asyncio.sleep(1)
            await send({"type": "http.response.body"})

        return app


def simulate(script):
    """Return the result of `script(world)`, and then switch all machines off."""

    async def main():
        with SimulatedNetwork(seed=1, hosts=HOSTS, sockets=True) as network:
            async with trio.open_nursery() as nursery:
                world = World(network, nursery)
                world.start("seed", lambda coordinator: asyncio.Event().wait())
                await trio.sleep(0.1)
                with trio.fail_after(300):
                    result = await script(world)
                for host in HOSTS:
                    with suppress(gossipgroups.InvalidValue):  # nothing runs there
                        world.lose(host)
                nursery.cancel_scope.cancel()
        return result

    return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def simulated(test):
    """Run an async test in a new world, which is its first argument."""

    def run(**arguments):
        simulate(lambda world: test(world, **arguments))

    signature = inspect.signature(test)
    run.__signature__ = signature.replace(parameters=list(signature.parameters.values())[1:])
    run.__name__ = test.__name__
    return run
