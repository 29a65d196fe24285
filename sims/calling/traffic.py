"""Sends each POST both through HAProxy and through the transport, at random times, until it is killed.

It prints a line of JSON when a request starts, and another when it ends. Its node is the members' seed, and
its arguments are that node's address and the number of requests a second.
"""

import asyncio
import json
import logging
import random
import sys
import time
from itertools import count

import httpx2

import gossipgroups
from gossipgroups.calling import AsyncGroupTransport
from sims.calling import haproxy
from sims.calling.member import CLUSTER, GROUP

HAPROXY, TRANSPORT = ROUTES = ("HAProxy", "transport")
TIMEOUT = 30.0


def report(**fields: object) -> None:
    print(json.dumps(fields), flush=True)


async def post(client: httpx2.AsyncClient, route: str, number: int) -> None:
    report(event="started", route=route, number=number)
    try:
        member = (await client.post("/")).raise_for_status().text
    except httpx2.HTTPError:
        member = None
    report(event="ended", route=route, number=number, member=member)


async def send_forever(address: str, rate: float) -> None:
    url = f"gossip:///{CLUSTER}?bind={address}&keys=plain"
    async with gossipgroups.get_coordinator(url, "caller", seeds=()) as coordinator:
        transport = AsyncGroupTransport(coordinator, GROUP)
        clients = {
            HAPROXY: httpx2.AsyncClient(
                base_url=f"http://{haproxy.ADDRESS}", timeout=TIMEOUT, trust_env=False
            ),
            TRANSPORT: httpx2.AsyncClient(base_url=f"http://{GROUP}", timeout=TIMEOUT, transport=transport),
        }
        await anext(coordinator.views(GROUP, min_members=1))
        async with asyncio.TaskGroup() as tasks:
            due = time.monotonic()  # a late wake-up must not lower the rate
            for number in count():
                for route in random.sample(ROUTES, len(ROUTES)):
                    tasks.create_task(post(clients[route], route, number))
                due += random.expovariate(rate)
                await asyncio.sleep(due - time.monotonic())


if __name__ == "__main__":
    logging.disable(logging.WARNING)  # the faults are intended
    asyncio.run(send_forever(sys.argv[1], float(sys.argv[2])))
