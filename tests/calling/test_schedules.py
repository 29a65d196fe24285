"""The transport and `Server` under random faults. `GOSSIPGROUPS_CALL_SCHEDULES` sets how many schedules."""

import asyncio
import os
import time
from collections import Counter
from itertools import count

import httpx2
import pytest
from hypothesis import given, settings

from gossipgroups import get_coordinator
from gossipgroups.calling import Server
from gossipgroups.calling.caller.exchange import DEFAULT_PATIENCE, Exchange
from gossipgroups.testing import Crash, Schedule, Wait
from gossipgroups.testing.strategies import PATIENT, schedules
from tests.calling.world import GROUP, client_of, config_of, read_body

pytestmark = pytest.mark.long

SERVERS = ("alpha", "beta", "gamma")
HOSTS = ("client", *SERVERS)
URL = f"gossip://{','.join(HOSTS)}/shop?bind=0.0.0.0:7946"
SCHEDULES = int(os.environ.get("GOSSIPGROUPS_CALL_SCHEDULES", "4"))
PARTS = 3
MAX_WAIT = DEFAULT_PATIENCE + 1
"""Seconds for which a call may be open while the group has no member."""
CALM_INTERVAL = 8
"""Seconds between requests after the last fault."""


def play(schedule):
    """Send a POST a second, without any timeout. Every other one has a key. Each reply is a stream."""
    deliveries, open_orders, short_replies = Counter(), {}, []
    successes = []
    faulty_seconds = 7 + sum(step.seconds for step in schedule.steps if isinstance(step, Wait))

    async def app(scope, receive, send):
        if (order := await read_body(receive)) is None:
            return
        deliveries[order] += 1
        await asyncio.sleep(0.8)
        await send(
            {
                "type": "http.response.start",
                "status": 200,
                "headers": [(b"content-type", b"text/event-stream")],
            }
        )
        for _ in range(PARTS):
            await send({"type": "http.response.body", "body": order, "more_body": True})
            await asyncio.sleep(0.3)
        await send({"type": "http.response.body"})

    async def post(client, number):
        order = b"%d;" % number
        open_orders[number] = time.monotonic()
        try:
            response = await client.post("/", content=order, params={"key": number} if number % 2 else None)
            if response.content != order * PARTS:
                short_replies.append(response.content)
            successes.append(time.monotonic())
        except httpx2.TransportError:
            pass  # a fault may fail a call, as long as the caller is told
        finally:
            del open_orders[number]

    async def program(host):
        async with get_coordinator(URL, host) as coordinator:
            if host in SERVERS:
                await Server(config_of(app, port=8000), coordinator, GROUP).serve()
                return
            client = client_of(httpx2, coordinator, key=lambda request: request.url.params.get("key"))
            async with client, asyncio.TaskGroup() as tasks:
                for number in count():
                    tasks.create_task(post(client, number))
                    await asyncio.sleep(1 if number < faulty_seconds else CALM_INTERVAL)

    def no_post_is_delivered_twice(up):
        return max(deliveries.values(), default=0) <= 1

    def no_call_hangs_and_new_ones_succeed(up):
        now = time.monotonic()
        have_old_calls_ended = all(now - started < MAX_WAIT for started in open_orders.values())
        has_new_call_succeeded = any(now - ended < 2 * CALM_INTERVAL for ended in successes)
        return have_old_calls_ended and (has_new_call_succeeded or up.isdisjoint(SERVERS))

    schedule.play(
        program,
        backend="asyncio",
        sockets=True,
        always=no_post_is_delivered_twice,
        after_calm=no_call_hangs_and_new_ones_succeed,
        within=75,  # TCP keepalive ends a call within 60 s if no node is declared dead
    )
    assert short_replies == []


@pytest.mark.timeout(600 + 5 * SCHEDULES)
@settings(PATIENT, max_examples=SCHEDULES)
@given(schedules(HOSTS, spare=("client",)))
def test_no_post_is_delivered_twice_and_no_call_hangs(schedule):
    play(schedule)


def test_check_finds_a_repeated_post(monkeypatch):
    monkeypatch.setattr(Exchange, "_is_safe_to_repeat", lambda self, error: True)
    steps = [step for host in SERVERS[:2] for step in (Wait(2.3), Crash(host))]
    with pytest.raises(AssertionError, match="delivered_twice"):
        play(Schedule(HOSTS, (*steps, Wait(3))))


def test_check_finds_a_call_that_hangs(monkeypatch):
    schedule = Schedule(HOSTS, (Wait(3), *(Crash(host, silent=True) for host in SERVERS)))
    play(schedule)
    monkeypatch.setattr("gossipgroups.calling.caller.router.Router._end_lost", lambda self, calls: None)
    monkeypatch.setattr("gossipgroups.calling.caller.pools._keepalive_options", list)
    with pytest.raises(AssertionError, match="no_call_hangs"):
        play(schedule)
