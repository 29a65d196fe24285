"""A property test of agents that call each other with real uvicorn and httpx, on simulated sockets.

    python -m examples.calling.orders              # passes 20 random fault schedules
    python -m examples.calling.orders --defect     # Hypothesis finds a retry that is recorded twice

Each agent passes an order a second to another one, which records it in a shared database. Requires the
`examples` and `testing` extras.
"""

import argparse
import asyncio
import logging
import ssl
import time
import uuid
from contextlib import suppress
from dataclasses import dataclass, field

import httpx
import uvicorn
from hypothesis import given, settings
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from gossipgroups import Address, get_coordinator
from gossipgroups.calling import Clients, Server
from gossipgroups.testing import Schedule
from gossipgroups.testing.strategies import PATIENT, schedules

HOSTS = ("alpha", "beta", "gamma")
URL = "gossip://alpha,beta,gamma/shop?bind=0.0.0.0:7946"
TLS = ssl.create_default_context()  # httpx would load the certificates again for every client


@dataclass
class Database:
    """Stands for the storage that all agents share."""

    has_defect: bool = False
    orders: list[str] = field(default_factory=list)
    confirmed_at: dict[str, float] = field(default_factory=dict)

    def record(self, order: str) -> None:
        # The bug: an attempt that failed may still have arrived, so its retry must have no effect.
        if self.has_defect or order not in self.orders:
            self.orders.append(order)


def connect(host: str, port: int, tls: ssl.SSLContext | None = None) -> httpx.AsyncClient:
    url = f"{'https' if tls else 'http'}://{Address(host, port)}"
    # `Clients` limits each attempt.
    return httpx.AsyncClient(base_url=url, timeout=None, verify=tls or TLS, trust_env=False)  # noqa: S113


async def send_orders(name: str, clients: Clients[httpx.AsyncClient], database: Database) -> None:
    async def send(order: str) -> None:
        reply = await clients.call(
            lambda member: member.client.post("/orders", content=order),
            where=lambda member, capabilities: member != name,
            attempts=3,
        )
        reply.raise_for_status()

    while True:
        with suppress(httpx.TransportError, TimeoutError, LookupError):
            await send(uuid.uuid4().hex)
            database.confirmed_at[name] = time.time()
        await asyncio.sleep(1)


async def agent(name: str, database: Database) -> None:
    """The program, as it would run in production."""

    async def receive_order(request: Request) -> Response:
        order = (await request.body()).decode()
        await asyncio.sleep(0.2)  # a real agent would work here
        database.record(order)
        return Response()

    app = Starlette(routes=[Route("/orders", receive_order, methods=["POST"])])
    config = uvicorn.Config(app, host="0.0.0.0", port=0, log_config=None)
    async with (
        get_coordinator(URL, name) as coordinator,
        Clients(coordinator, "agents", connect, (httpx.TransportError,), timeout=2) as clients,
        asyncio.TaskGroup() as tasks,
    ):
        sending = tasks.create_task(send_orders(name, clients, database))
        await Server(config, coordinator, "agents").serve()
        sending.cancel()


def play(schedule: Schedule, has_defect: bool = False) -> None:
    database = Database(has_defect)

    def no_order_is_recorded_twice(up: frozenset[str]) -> bool:
        return len(set(database.orders)) == len(database.orders)

    def orders_flow(up: frozenset[str]) -> bool:
        return len(up) < 2 or all(time.time() - database.confirmed_at.get(host, 0) < 5 for host in up)

    schedule.play(
        lambda host: agent(host, database),
        backend="asyncio",
        sockets=True,
        always=no_order_is_recorded_twice,
        after_calm=orders_flow,
        within=30,
    )


@settings(PATIENT, max_examples=20)
@given(schedules(HOSTS))
def test_every_order_is_recorded_once(schedule: Schedule) -> None:
    play(schedule)


@settings(PATIENT)
@given(schedules(HOSTS))
def find_the_defect(schedule: Schedule) -> None:
    play(schedule, has_defect=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Search for faults that break calls between agents.")
    parser.add_argument("--defect", action="store_true", help="record every attempt of an order")
    logging.root.addHandler(logging.NullHandler())  # the injected faults cause warnings
    if parser.parse_args().defect:
        find_the_defect()
    test_every_order_is_recorded_once()
    print("passed 20 fault schedules: every order was recorded once")
