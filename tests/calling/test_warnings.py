"""The warning about a failing member must describe what then happens to calls, and give advice that fits."""

from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial

import anyio
import httpx2
import pytest

from gossipgroups import owner
from gossipgroups.calling import Clients
from tests.calling.world import GROUP, client_of, simulated
from tests.tiers import defer

MEMBERS = ("alice", "bob", "carol")
KEY, *OTHER_KEYS = [key for key in map(str, range(40)) if owner(MEMBERS, key) == "alice"]
REQUEST = httpx2.Request("POST", f"http://{GROUP}/")


async def answer_with(status):
    return httpx2.Response(status)


async def raise_for(status):
    httpx2.Response(status, request=REQUEST).raise_for_status()


async def fail_with(kind):
    raise kind("failed")


LOG, FIREWALL, HANG = "server's log", "firewall", "hangs"
FAULTS = {
    **{str(status): (partial(answer_with, status), LOG) for status in (429, 500, 501, 502, 503, 504)},
    "refusal": (partial(fail_with, httpx2.ConnectError), FIREWALL),
    "reset": (partial(fail_with, httpx2.ReadError), FIREWALL),
    "timeout": (partial(fail_with, httpx2.ReadTimeout), FIREWALL),
    "cancellation": (anyio.sleep_forever, HANG),
    "raised status": (partial(raise_for, 503), LOG),
    "exception": (partial(fail_with, ValueError), LOG),
}
"""What a broken member does, and the advice that fits."""
ONLY_IN_CLIENTS = ("raised status", "exception")


@asynccontextmanager
async def through_transport(coordinator, serve):
    inner = httpx2.MockTransport(lambda request: serve(request.extensions["member_id"]))
    options = {name: lambda request, name=name: request.url.params.get(name) for name in ("key", "to")}
    async with client_of(httpx2, coordinator, transport=inner, **options) as client:
        yield lambda **target: client.post("/", params=target)


@asynccontextmanager
async def through_clients(coordinator, serve):
    async with Clients(coordinator, GROUP, lambda host, port: nullcontext(), httpx2.HTTPError) as clients:
        yield partial(clients.call, lambda connection: serve(connection.name))


CALLERS = {"transport": through_transport, "clients": through_clients}
CASES = [
    (caller, fault, target, broken)
    for caller in CALLERS
    for fault in FAULTS
    for target in ("any", "key", "to")
    for broken in ("one", "all")
    if caller == "clients" or fault not in ONLY_IN_CLIENTS
    if broken == "one" or target == "any"
]
QUICK = [("transport", "500", "key", "one"), ("transport", "503", "key", "one")]


@pytest.mark.parametrize(("caller", "fault", "target", "broken"), defer(CASES, to="long", keep=QUICK))
@simulated
async def test_warning_says_what_happens_to_the_next_calls(world, caplog, caller, fault, target, broken):
    misbehave, advice = FAULTS[fault]
    failing, called = set(), []

    async def serve(name):
        called.append(name)
        return await (misbehave() if name in failing else answer_with(200))

    def warnings():
        return [text for text in caplog.messages if "'alice'" in text and "keep failing" in text]

    async def program(coordinator):
        for port, name in enumerate(MEMBERS, 1):
            await coordinator.join_group(GROUP, {"port": port}, create=True, member_id=name)
        async with CALLERS[caller](coordinator, serve) as call:

            async def first_choice(**target):
                called.clear()
                with anyio.move_on_after(0.3), suppress(httpx2.HTTPError, ValueError):
                    await call(**target)
                await anyio.sleep(0.3)  # `Clients` replaces a broken connection
                return called[0]

            for _ in range(2 * len(MEMBERS)):
                await first_choice()
            failing.update(MEMBERS if broken == "all" else ["alice"])
            while not warnings():
                await first_choice(**{"any": {}, "key": {"key": KEY}, "to": {"to": "alice"}}[target])
            keeps_keys = await first_choice(key=OTHER_KEYS[0]) == "alice"
            keeps_calls = "alice" in [await first_choice() for _ in MEMBERS]
            assert await first_choice(to="alice") == "alice"
            return keeps_keys, keeps_calls

    keeps_keys, keeps_calls = await world.call(program)
    [warning] = warnings()
    assert keeps_calls == (broken == "all")
    assert ("keeps its calls" in warning) == keeps_calls
    assert ("is avoided" in warning) == ("calls that name it" in warning) == (not keeps_calls)
    assert ("loses its keys" in warning) == (not keeps_keys)
    assert ("keeps its keys" in warning) == (keeps_keys and not keeps_calls)
    assert [words for words in (LOG, FIREWALL, HANG) if words in warning] == [advice]
