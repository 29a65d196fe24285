"""Clients of the web application that use ASGI without HTTP sockets."""

import json
from collections.abc import Callable
from typing import Any

import anyio
import httpx

from tests.support.waiting import LIMIT


def client_of(app: Any) -> httpx.AsyncClient:
    return httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://test")


async def wait_for(condition: Callable[[], object], what: object = "") -> None:
    """Poll until `condition` holds. Works under trio and asyncio."""
    with anyio.move_on_after(LIMIT):
        while not condition():
            await anyio.sleep(0.005)
        return
    raise AssertionError(what)


def samples(families: Any) -> dict[tuple[str, ...], float]:
    """Return the value of each time series, keyed by name and labels."""
    found: dict[tuple[str, ...], float] = {}
    for family in families:
        for sample in family.samples:
            labels = (value for name, value in sample.labels.items() if name != "worker")
            key = (sample.name.removeprefix("gossipgroups_"), *labels)
            assert key not in found, "Prometheus drops duplicate series"
            found[key] = sample.value
    return found


class Reader:
    """A pausable ASGI client for the event stream."""

    def __init__(self, app: Any) -> None:
        self._app = app
        self.states: list[dict[str, Any]] = []
        self.is_reading = True
        self.waits = False
        """Whether the application has blocked on this client."""

    async def run(self) -> None:
        scope = {"type": "http", "method": "GET", "path": "/events", "headers": [], "query_string": b""}
        await self._app(scope, anyio.sleep_forever, self._send)

    async def _send(self, message: dict[str, Any]) -> None:
        while not self.is_reading:
            self.waits = True
            await anyio.sleep(0.005)
        for line in message.get("body", b"").decode().splitlines():
            if line.startswith("data: {"):
                self.states.append(json.loads(line.removeprefix("data: ")))

    def groups(self) -> dict[str, list[str]]:
        """Return the groups and members in the latest state received."""
        groups = self.states[-1]["groups"] if self.states else []
        return {item["group_id"]: [member["member_id"] for member in item["members"]] for item in groups}
