"""Every use of uvicorn's undocumented attributes, and the check that they still exist.

`Server` also overrides the methods in `HOOKS`. uvicorn 0.34 to 1.0 have all of these.
"""

from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from copy import copy
from importlib import import_module
from operator import attrgetter
from typing import Any

import uvicorn

from gossipgroups.errors import InvalidValue

App = Callable[[Any, Any, Any], Awaitable[None]]
"""An ASGI application."""

HOOKS = ("capture_signals", "handle_exit", "startup", "main_loop", "on_tick", "shutdown")
SERVER_NAMES = (
    "config.http_protocol_class",
    "config.loaded_app",
    "lifespan.state",
    "server_state.connections",
    "server_state.tasks",
)
CONNECTION_NAMES = ("client", "resume_writing", "scope", "shutdown", "transport")


def check_hooks() -> None:
    """Raise `InvalidValue` if uvicorn lacks a method that `Server` overrides, which would never be called."""
    try:
        attrgetter(*HOOKS)(uvicorn.Server)
    except AttributeError as error:
        raise _changed(error) from error


def check_attributes(server: uvicorn.Server) -> None:
    """Raise `InvalidValue` before a server's startup, instead of failing in its stop."""
    try:
        attrgetter(*SERVER_NAMES)(server)
        attrgetter("LifespanOff")(import_module("uvicorn.lifespan.off"))
        protocol = import_module("uvicorn.protocols.http.h11_impl").H11Protocol
        sample = protocol(config=server.config, server_state=server.server_state, app_state={})
        attrgetter(*CONNECTION_NAMES)(sample)
    except (AttributeError, ImportError, TypeError) as error:
        raise _changed(error) from error


def _changed(error: Exception) -> InvalidValue:
    return InvalidValue(
        f"cannot run a Server with uvicorn {uvicorn.__version__}, whose internals have changed ({error}); "
        "upgrade gossipgroups, or install an older uvicorn"
    )


def add_middleware(server: uvicorn.Server, wrap: Callable[[App], App]) -> None:
    """Give a starting server a configuration of its own, whose requests pass through `wrap`'s result."""
    server.config = copy(server.config)  # another server may use the caller's object
    server.config.loaded_app = wrap(server.config.loaded_app)


def hide_concurrency_limit(server: uvicorn.Server) -> None:
    """Keep a starting server's connections from applying `limit_concurrency`, which the program can read."""
    create_protocol: Any = server.config.http_protocol_class

    def create_unlimited(config: uvicorn.Config, **options: Any) -> Any:
        unlimited = copy(config)
        unlimited.limit_concurrency = None
        return create_protocol(config=unlimited, **options)

    server.config.http_protocol_class = create_unlimited


def alpn_protocols_of(server: uvicorn.Server) -> list[str]:
    """Return the protocols that a server would offer in TLS. Call this before any of them is wrapped."""
    return getattr(server.config.http_protocol_class, "alpn_protocols", None) or []


def wrap_protocols(server: uvicorn.Server, wrap: Callable[[Any], Any]) -> None:
    """Give each connection of a starting server `wrap`'s result, instead of uvicorn's own protocol."""
    create_protocol: Any = server.config.http_protocol_class
    server.config.http_protocol_class = lambda **options: wrap(create_protocol(**options))


def replace_lifespan(server: uvicorn.Server, state: dict[str, Any]) -> None:
    """Make a starting server skip the application's lifespan, and give `state` to its requests."""
    server.lifespan = import_module("uvicorn.lifespan.off").LifespanOff(server.config)
    server.lifespan.state = state


def has_lame_duck_period(server: uvicorn.Server) -> bool:
    """Return whether uvicorn's shutdown begins with a time in which it still accepts requests."""
    return bool(getattr(server.config, "timeout_lame_duck", 0))


def count_requests(server: uvicorn.Server) -> int:
    """Return the number of open requests and WebSockets."""
    return len(server.server_state.tasks)


def listening_sockets(server: uvicorn.Server) -> list[Any]:
    """Return the sockets on which a started server still accepts connections."""
    return [sock for listener in _listeners_of(server) for sock in listener.sockets or ()]


def stop_listening(server: uvicorn.Server) -> None:
    """Close the ports, if the server has started."""
    if server.started:
        for listener in _listeners_of(server):
            listener.close()


def ignore_handshakes(server: uvicorn.Server) -> None:
    """Keep a silent client of uvicorn's own TLS from delaying the shutdown by 60 s.

    uvicorn knows of such a connection only after its handshake, and waits for those connections itself.
    """

    async def return_at_once() -> None:
        pass

    for listener in _listeners_of(server):
        with suppress(AttributeError):  # uvloop's servers are read-only, and do not wait for handshakes
            listener.wait_closed = return_at_once


def _listeners_of(server: uvicorn.Server) -> list[Any]:
    try:
        return server.servers
    except AttributeError as error:  # only the startup sets it, so `check_attributes` cannot see it
        raise _changed(error) from error


def connections_of(server: uvicorn.Server) -> Collection[Any]:
    """Return the open connections, as a collection that follows their changes."""
    return server.server_state.connections


def transport_of(connection: Any) -> Any:
    """Return a connection's asyncio transport."""
    return connection.transport


def client_of(connection: object) -> Any:
    """Return the client's address, as it is in the scopes of the connection's requests."""
    return getattr(connection, "client", ())


def scope_of(connection: object) -> dict[str, Any]:
    """Return the ASGI scope of a connection's latest request, which is empty with HTTP/2."""
    scope = getattr(connection, "scope", None)
    return scope if isinstance(scope, dict) else {}


def close_after_request(connection: Any) -> None:
    """Close an HTTP connection once it has no open request."""
    connection.shutdown()


def exempt_from_shutdown(connection: Any) -> None:
    """Keep uvicorn's shutdown from closing a connection."""
    connection.shutdown = lambda: None


def wake_sender(connection: Any) -> None:
    """Wake the task that waits for room in a connection's buffer."""
    connection.resume_writing()
