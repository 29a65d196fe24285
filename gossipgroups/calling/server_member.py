"""The member that stands for a server: its join, and the capabilities that it publishes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from threading import RLock
from typing import Any

from gossipgroups.api.arguments import Name
from gossipgroups.api.base import snapshot_of
from gossipgroups.blocking import BlockingCoordinator, Request
from gossipgroups.calling.advertising import START_CHECK_INTERVAL, advertised, wait_for_callers
from gossipgroups.calling.choice import DRAINING, port_of
from gossipgroups.calling.server_address import (
    bound_address,
    check_port,
    warn_if_shared,
    warn_if_unreachable,
    warn_of_random_port,
)
from gossipgroups.errors import CoordinatorClosed, GroupNotCreated, MemberNotJoined
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.reactor.futures import Future

MAX_PORT = 65535


class ServerMember:
    """Lasts as long as its server, and joins once in each run. Any thread may call the plain methods."""

    def __init__(
        self,
        coordinator: BlockingCoordinator,
        group: Name,
        member_id: Name | None,
        read_capabilities: Callable[[], dict[str, Any]],
    ) -> None:
        self._coordinator, self._group, self._member_id = coordinator, group, member_id
        self._read_capabilities = read_capabilities
        self.has_joined = False
        self._given_port = check_port(self.capabilities)
        self._may_drain = self._is_draining = False
        self._lock = RLock()
        """Held from reading the capabilities until they are queued, so that the latest are sent last."""

    @property
    def capabilities(self) -> dict[str, Any]:
        """The server's attribute, which a program may replace."""
        return self._read_capabilities()

    def update(self, changes: dict[str, Any]) -> Request[None]:
        """Change some capabilities. Raises `InvalidValue` or `LimitExceeded`, and then changes nothing."""
        with self._lock:
            if self._may_drain:
                _check_room_for_drain(self.capabilities | changes)
            else:
                encode_capabilities(self.capabilities | changes)
            # A program may pass back all that it has read, including the port that the server chose.
            if "port" in changes and changes["port"] != self.capabilities.get("port"):
                self._given_port = port_of(changes)
            self.capabilities.update(changes)
            return self._publish()

    def keep_room_for_drain(self) -> None:
        """Count the capability of a drain towards the size limit, because a stop could not make room."""
        with self._lock:
            _check_room_for_drain(self.capabilities)
            self._may_drain = True

    async def stay_joined(self, listeners: list[Any], *, has_random_port: bool) -> None:
        """Be a member until this is cancelled, and then leave as `advertised` does."""
        with self._lock:
            self._is_draining = False
            port = self.capabilities["port"] = self._given_port or bound_address(listeners[0]).port
            joined_with = dict(self.capabilities)
        async with advertised(self._coordinator, self._group, joined_with, self._member_id):
            self.has_joined = True
            try:
                if self.capabilities != joined_with:
                    _ = self._publish()
                node = self._coordinator.node
                address = Address(node.address.host, port)
                warn_if_unreachable(listeners, address, self._group)
                if has_random_port and port != bound_address(listeners[0]).port:
                    warn_of_random_port(listeners[0], address, self._group)
                if self._given_port is not None:
                    warn_if_shared(snapshot_of(self._coordinator), node.node_id, address, self._group)
                await asyncio.Event().wait()
            finally:
                self.has_joined = False

    async def announce_drain(self) -> None:
        """Tell callers to begin no conversation here, and wait until their earlier requests have arrived."""
        while not self.has_joined:  # noqa: ASYNC110  # callers may know of a join that has not converged
            await asyncio.sleep(START_CHECK_INTERVAL)
        self._is_draining = True
        _ = self._publish()
        await wait_for_callers(self._coordinator, self._group)

    def _publish(self) -> Request[None]:
        """Send the capabilities. That the member is gone is no error, because it can go at any moment."""
        published: Future[None] = Future()
        with self._lock:
            if not self.has_joined:
                published.set_result(None)
                return Request(published)
            capabilities = _marked(self.capabilities, is_draining=self._is_draining)
            converged = self._coordinator._update(self._group, capabilities, self._member_id).converged

        def pass_on() -> None:
            error = converged.error
            if error is None or isinstance(error, CoordinatorClosed | GroupNotCreated | MemberNotJoined):
                published.set_result(None)
            else:
                published.set_exception(error)

        converged.call_when_done(pass_on)
        return Request(published)


def _check_room_for_drain(capabilities: dict[str, Any]) -> None:
    """Raise `LimitExceeded` unless a drain can be published, whichever port the server may yet get."""
    marked = _marked(capabilities, is_draining=True)
    encode_capabilities(marked)  # a running server publishes even an invalid port as it is
    if port_of(capabilities) is None:
        encode_capabilities(marked | {"port": MAX_PORT})


def _marked(capabilities: dict[str, Any], *, is_draining: bool) -> dict[str, Any]:
    """Return a copy of the capabilities, with that of a drain if needed."""
    return {**capabilities, DRAINING: True} if is_draining else dict(capabilities)
