"""The member that stands for a server: its join, and the capabilities that it publishes."""

import asyncio
from collections.abc import Callable
from threading import RLock
from typing import Any

from gossipgroups.api.arguments import Name
from gossipgroups.api.base import latest_handle_of, snapshot_of
from gossipgroups.api.blocking import BlockingCoordinator, Request
from gossipgroups.calling.loops import current_time, wait_until_done
from gossipgroups.calling.rules.choice import DRAINING, OPEN, PORT, SEALED_PORT, parse_port, port_of
from gossipgroups.calling.server.address import (
    bound_address,
    check_port,
    warn_if_shared,
    warn_if_unreachable,
    warn_of_random_port,
)
from gossipgroups.calling.server.advertising import (
    START_CHECK_INTERVAL,
    advertised_with,
    as_draining,
    key_of,
    require_dict,
    select_port,
    send_update,
    wait_for_callers,
)
from gossipgroups.errors import CoordinatorClosed, GroupNotCreated, MemberNotJoined
from gossipgroups.process.futures import Future
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.runtime.calls import Operation
from gossipgroups.runtime.handle import NodeHandle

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
        self.is_sealed = True
        """Whether the port is published as sealed. Until the start, the longer name gets room."""
        self.is_open_on_purpose = False
        self._may_drain = self._is_draining = self._is_withdrawn = False
        self._lock = RLock()
        """Held from reading the capabilities until they are queued, so that the latest are sent last."""

    @property
    def capabilities(self) -> dict[str, Any]:
        """The server's attribute, which a program may replace."""
        return self._read_capabilities()

    @property
    def _port_name(self) -> str:
        return SEALED_PORT if self.is_sealed else PORT

    def update(self, changes: dict[str, Any]) -> Request[None]:
        """Change some capabilities. Raises `InvalidValue` or `LimitExceeded`, and then changes nothing."""
        with self._lock:
            self._store(self.capabilities, changes)
            return self._publish()

    def set_sealed(self, is_sealed: bool) -> None:
        """Tell callers whether to use TLS. Raises `LimitExceeded` if the port's new name has no room."""
        with self._lock:
            if is_sealed == self.is_sealed:
                return
            old_name, self.is_sealed = self._port_name, is_sealed
            if old_name in self.capabilities:
                self.capabilities[self._port_name] = self.capabilities.pop(old_name)
            _ = self._publish()

    def keep_room_for_drain(self) -> None:
        """Count the capability of a drain towards the size limit, because a stop could not make room."""
        with self._lock:
            self._check_room_for_drain(self.capabilities)
            self._may_drain = True

    async def stay_joined(
        self, listeners: list[Any], *, has_random_port: bool, on_restart: Callable[[], None]
    ) -> None:
        """Be a member until this is cancelled, and then leave as `advertised` does.

        `on_restart` is called when the coordinator runs again after a stop.
        """
        while True:
            handle = latest_handle_of(self._coordinator)
            try:
                await self._join_and_stay(listeners, has_random_port, on_restart)
            except CoordinatorClosed:  # it has failed during the first join
                if self._coordinator._recovery is None:
                    raise
            await self._wait_for_restart(handle)
            on_restart()

    async def _join_and_stay(
        self, listeners: list[Any], has_random_port: bool, on_restart: Callable[[], None]
    ) -> None:
        with self._lock:
            self._is_draining = self._is_withdrawn = False
            port = self._given_port or bound_address(listeners[0]).port
            # The attribute has the published name, because a program may pass it to `join_group`.
            self.capabilities.pop(PORT if self.is_sealed else SEALED_PORT, None)
            self.capabilities[self._port_name] = port
            joined_with = dict(self.capabilities)
            published = self._to_publish(joined_with)
        async with advertised_with(
            self._replace,
            self._coordinator,
            self._group,
            published,
            self._member_id,
            lambda: not self._is_withdrawn,
        ):
            self.has_joined = True
            try:
                if self.capabilities != joined_with:
                    _ = self._publish()
                handle, node = latest_handle_of(self._coordinator), self._coordinator.node
                address = Address(node.address.host, port)
                warn_if_unreachable(listeners, address, self._group)
                if has_random_port and port != bound_address(listeners[0]).port:
                    warn_of_random_port(listeners[0], address, self._group)
                if self._given_port is not None:
                    warn_if_shared(snapshot_of(self._coordinator), node.node_id, address, self._group)
                while True:
                    handle = await self._wait_for_restart(handle)
                    on_restart()
                    await self._rejoin(handle)
            finally:
                self.has_joined = False

    async def announce_drain(self) -> None:
        """Tell callers to begin no conversation here, and wait until their earlier requests have arrived."""
        while not self.has_joined:  # noqa: ASYNC110  # callers may know of a join that has not converged
            await asyncio.sleep(START_CHECK_INTERVAL)
        self._is_draining = True
        _ = self._publish()
        await wait_for_callers(self._coordinator, self._group)

    @property
    def runs_jobs(self) -> bool:
        """Whether a leave would cancel jobs of this process."""
        group, member = key_of(self._coordinator, self._group, self._member_id)
        groups = latest_handle_of(self._coordinator).jobs.list_groups()
        return self.has_joined and member == self._coordinator.member_id and group in groups

    async def withdraw(self) -> None:
        """Stay a member without a port, which to callers is the same as a leave."""
        self._is_withdrawn = True
        _ = self._publish()
        await wait_for_callers(self._coordinator, self._group)

    async def _wait_for_restart(self, handle: NodeHandle) -> NodeHandle:
        """Return the handle of the coordinator's next run, once that has joined the cluster.

        Raises the error of a crash that nothing mends, or the server would look healthy, and get no calls.
        """
        await wait_until_done(handle.stopped)
        give_up_at = current_time() + handle.settings.config.drain_timeout
        while self._coordinator.phase != "running":  # a stopped coordinator has no event
            is_abandoned = latest_handle_of(self._coordinator) is handle and not self._coordinator._recovery
            if is_abandoned and current_time() >= give_up_at:
                handle.outcome.result()
            await asyncio.sleep(START_CHECK_INTERVAL)
        return latest_handle_of(self._coordinator)

    async def _rejoin(self, handle: NodeHandle) -> None:
        """Restore the member that a stop has ended. Raises the errors of a join."""
        group, member = key_of(self._coordinator, self._group, self._member_id)
        with self._lock:
            capabilities = self._to_publish(self.capabilities)
            join = handle.send(Operation(Join(group, member, encode_capabilities(capabilities), create=True)))
        await wait_until_done(join.converged)
        holder = handle.snapshot.views.get(group, {}).get(member)
        is_joined = holder is not None and holder.node_id == handle.node_id  # the program may have been first
        if not is_joined and handle.phase == "running":
            join.converged.result()

    def _replace(self, capabilities: object) -> Operation:
        """Carry out `update_capabilities`, which replaces all but the port and the announcement of a stop."""
        changes = require_dict(capabilities, self._group)
        with self._lock:
            if self._is_draining:  # it has been passed back, and must not outlast this run
                changes.pop(DRAINING, None)
            self._store(select_port(self.capabilities), changes)
            return self._send()

    def _store(self, kept: dict[str, Any], changes: dict[str, Any]) -> None:
        """Make `kept` with its `changes` the capabilities, unless they cannot be published."""
        port_name = SEALED_PORT if SEALED_PORT in self.capabilities else PORT
        changes = {port_name if name == PORT else name: value for name, value in changes.items()}
        result = kept | changes
        if self._may_drain:
            self._check_room_for_drain(result)
        else:
            encode_capabilities(self._to_publish(result))
        # A program may pass back all that it has read, including the port that the server chose.
        if port_name in changes and changes[port_name] != self.capabilities.get(port_name):
            self._given_port = parse_port(changes[port_name])
        for name in self.capabilities.keys() - result.keys():
            del self.capabilities[name]
        self.capabilities.update(result)

    def _send(self) -> Operation:
        return send_update(
            self._coordinator, self._group, self._to_publish(self.capabilities), self._member_id
        )

    def _publish(self) -> Request[None]:
        """Send the capabilities. That the member is gone is no error, because it can go at any moment."""
        published: Future[None] = Future()
        with self._lock:
            if not self.has_joined:
                published.set_result(None)
                return Request(published)
            converged = self._send().converged

        def pass_on() -> None:
            error = converged.error
            if error is None or isinstance(error, CoordinatorClosed | GroupNotCreated | MemberNotJoined):
                published.set_result(None)
            else:
                published.set_exception(error)

        converged.call_when_done(pass_on)
        return Request(published)

    def _check_room_for_drain(self, capabilities: dict[str, Any]) -> None:
        """Raise `LimitExceeded` unless a drain can be published, whichever port the server may yet get."""
        # A running server publishes even an invalid port as it is.
        encode_capabilities(self._to_publish(capabilities | {DRAINING: True}))
        if port_of(capabilities) is None:
            encode_capabilities(self._to_publish(capabilities | {PORT: MAX_PORT, DRAINING: True}))

    def _to_publish(self, capabilities: dict[str, Any]) -> dict[str, Any]:
        """Return the capabilities as callers see them: with the port's right name, and the server's state."""
        published = {
            self._port_name if name in (PORT, SEALED_PORT) else name: value
            for name, value in capabilities.items()
        }
        if self.is_open_on_purpose:
            published[OPEN] = True
        if self._is_draining:
            published[DRAINING] = True
        if self._is_withdrawn:
            published.pop(self._port_name, None)
            published = as_draining(published)
        return published
