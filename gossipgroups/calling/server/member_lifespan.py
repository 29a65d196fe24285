"""The lifespan of a web application whose workers are members."""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

from gossipgroups.extras import requiring_extra

with requiring_extra("member_lifespan", "calling"):
    import uvicorn

from gossipgroups.api.arguments import Name, check_group
from gossipgroups.api.base import latest_handle_of
from gossipgroups.api.blocking import BlockingCoordinator
from gossipgroups.calling.arguments import check_coordinator
from gossipgroups.calling.server.server import Server
from gossipgroups.settings.url import parse_endpoint
from gossipgroups.transport.network import KERNEL, current_network


def member_lifespan(
    coordinator: BlockingCoordinator, group: Name, **capabilities: Any
) -> Callable[[Any], AbstractAsyncContextManager[None]]:
    """Return a lifespan for FastAPI or Starlette, which makes each worker a member that others can call.

    The lifespan starts the coordinator, and runs the application in a `Server` on a free port of the
    coordinator's interface, as `Server.in_lifespan` does. The recipe is docs/servers.md#fastapi-and-uvicorn.

    Args:
        coordinator: A coordinator from `get_coordinator`, which has not been started.
        group: The group to join, which is created if necessary.
        **capabilities: What the member publishes, as for `Server`.
    """
    check_coordinator(coordinator)
    check_group(group)

    @asynccontextmanager
    async def lifespan(app: Any) -> AsyncIterator[None]:
        # A simulated node on loopback has its host's address.
        bind = latest_handle_of(coordinator).settings.bind if current_network.get() is KERNEL else "0.0.0.0:0"
        host, _ = parse_endpoint(bind, default_port=0)
        config = uvicorn.Config(app, host=host, port=0, log_config=None)
        server = Server(config, coordinator, group, **capabilities)
        async with coordinator, server.in_lifespan():
            yield

    return lifespan
