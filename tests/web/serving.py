"""Serves the web application on loopback."""

from collections.abc import Iterator
from contextlib import contextmanager

import httpx

import gossipgroups as gg
from gossipgroups.web.server import Server
from tests.support.browser import WAIT
from tests.support.waiting import address_of

LOCAL = gg.Config.local()


def a_coordinator(name: str, seed: gg.BlockingCoordinator | None = None) -> gg.BlockingCoordinator:
    where = "" if seed is None else address_of(seed)
    return gg.get_coordinator(f"gossip://{where}/page?bind=127.0.0.1:0", name, config=LOCAL)


@contextmanager
def serving(
    coordinator: gg.BlockingCoordinator | None, address: str = "127.0.0.1:0", **options: bool
) -> Iterator[str]:
    """Serve a coordinator, or none as while a node waits for its seeds, and yield the page's URL."""
    server = Server(address, **options)
    if coordinator is not None:
        server.show(coordinator)
    try:
        yield server.url
    finally:
        server.stop()


def get(url: str, **headers: str) -> httpx.Response:
    return httpx.get(url, headers=headers, trust_env=False, timeout=WAIT)
