"""Probes a server's readiness, as a load balancer does."""

import httpx2

from gossipgroups.web import make_app

READY = "200 running"


async def probe(coordinator, path="/ready"):
    async with httpx2.AsyncClient(transport=httpx2.ASGITransport(make_app(coordinator))) as client:
        response = await client.get(f"http://localhost{path}")
    return f"{response.status_code} {response.text.strip()}"
