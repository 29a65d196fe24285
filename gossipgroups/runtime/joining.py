"""Joining: waits for other nodes at the start of a coordinator, and looks for more as long as it runs.

With seeds, a coordinator waits until one of them has answered and has sent its state. If none answers in
time, the start fails, unless `start_alone` is set. Without seeds, it waits a moment for other coordinators of
this machine, and is then ready in any case.
"""

from __future__ import annotations

from collections.abc import Iterable

import trio

from gossipgroups.discovery.seeds import NamedSeeds, Seeds
from gossipgroups.errors import SeedsUnreachable
from gossipgroups.logs import logger
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from gossipgroups.runtime.handle import NodeHandle, Settings
from gossipgroups.runtime.socket_node import SocketNode
from gossipgroups.transport.udp.advertise import is_loopback

DIRECTORY_SECONDS = 30.0
"""Time between two looks into the directory, or at the seeds' names, once other nodes were found."""
LOOK_SECONDS = 1.0
"""How long to wait for nodes that need not exist: other coordinators of this machine, or other seeds if this
node is one itself."""


async def join(handle: NodeHandle, socket_node: SocketNode, seeds: Seeds, join_by: float) -> None:
    """Wait for other nodes, then set the result of the handle's `ready`.

    `join_by`: when the start must be over, on trio's clock.
    """
    settings, node = handle.settings, socket_node.node
    bound = socket_node.datagrams.address
    async with trio.open_nursery() as nursery:
        if isinstance(seeds, NamedSeeds):
            # The first answers may have been stale or incomplete.
            nursery.start_soon(
                seeds.poll, settings.config.join_retry, lambda: _update_seeds(socket_node, seeds)
            )
        await _wait_for_peers(settings, socket_node, seeds, join_by)
        nursery.cancel_scope.cancel()
    if not node.answered:
        _warn_of_pending(settings, seeds)
    if _needs_seed(settings, node) and not node.answered:
        if not settings.start_alone:
            handle.ready.set_exception(_unreachable(settings, seeds, bound, node.seeds))
            return
        logger.warning(
            "coordinator %(coordinator)r starts alone: no seed of %(seeds)s has answered. It goes on looking",
            coordinator=settings.name,
            seeds=", ".join(seeds.describe()),
        )
    if (
        settings.seeds
        and is_loopback(bound.host)
        and (seeds.is_directory or (not node.answered and _any_remote(node.seeds)))
    ):
        logger.warning(
            "coordinator %(coordinator)r cannot reach other machines through %(seeds)s because it is bound "
            "to %(bound)s; set bind='0.0.0.0:0'",
            coordinator=settings.name,
            seeds=", ".join(seeds.describe()),
            bound=bound,
        )
    if node.answered and not node.joined:
        logger.warning(
            "coordinator %(coordinator)r starts without some groups and members: the others have not sent "
            "them within %(seconds)g s. They follow",
            coordinator=settings.name,
            seconds=settings.join_timeout,
        )
    logger.info(
        "coordinator %(coordinator)r is ready, with %(count)d other node(s)",
        coordinator=settings.name,
        count=len(node.state.live) - 1,
    )
    node.finish_startup()
    handle.ready.set_result(None)


async def _wait_for_peers(settings: Settings, socket_node: SocketNode, seeds: Seeds, join_by: float) -> None:
    node = socket_node.node
    look_until = trio.current_time() + min(LOOK_SECONDS, settings.join_timeout)
    with trio.move_on_at(join_by) as scope:
        while not node.joined:
            # A seed that is still being resolved may lead to a running cluster.
            is_resolving = bool(_pending(seeds))
            if node.answered or is_resolving or _needs_seed(settings, node):
                scope.deadline = join_by
            elif node.alone:
                break
            else:
                scope.deadline = look_until
            await socket_node.turn_ended.park()
            if is_resolving:
                look_until = min(trio.current_time() + LOOK_SECONDS, join_by)


def _update_seeds(socket_node: SocketNode, seeds: NamedSeeds) -> None:
    socket_node.node.expect_seeds(bool(seeds.pending))
    socket_node.seek(seeds.known)


def _pending(seeds: Seeds) -> tuple[str, ...]:
    return seeds.pending if isinstance(seeds, NamedSeeds) else ()


def _warn_of_pending(settings: Settings, seeds: Seeds) -> None:
    if pending := _pending(seeds):
        logger.warning(
            "coordinator %(coordinator)r could not resolve %(seeds)s within %(seconds)g s; check the name "
            "servers, or raise join_timeout",
            coordinator=settings.name,
            seeds=", ".join(pending),
            seconds=settings.join_timeout,
        )


async def look_again(socket_node: SocketNode, seeds: Seeds) -> None:
    """Look up the seeds again and again, because names and directories change."""
    node = socket_node.node
    async with trio.open_nursery() as nursery:
        while True:
            await trio.sleep(DIRECTORY_SECONDS if node.answered else node.config.seed_interval)
            if seeds.is_directory:
                # The own address may have changed.
                await seeds.announce(node.state.own.address, node.node_id)
            if isinstance(seeds, NamedSeeds):
                socket_node.seek(seeds.known)  # a frozen node may have missed a change
                # In the background, so that a hung lookup does not delay the next refresh of the others.
                nursery.start_soon(seeds.refresh, lambda: _update_seeds(socket_node, seeds))
            else:
                socket_node.seek(await seeds.addresses())


def _needs_seed(settings: Settings, node: Node) -> bool:
    return bool(settings.seeds) and not node.own_seed


async def first_addresses(
    settings: Settings, seeds: Seeds, bound: Address, join_by: float
) -> tuple[Address, ...]:
    """Wait until the address of a seed is known. It decides whether a wildcard binds IPv4 or IPv6.

    Returns `()` at once if the user has given no seeds.
    Raises `SeedsUnreachable`, unless the coordinator may start alone.
    """
    if not settings.seeds or not isinstance(seeds, NamedSeeds):
        return ()
    with trio.move_on_at(join_by):
        return await seeds.addresses(retry=settings.config.join_retry)
    if not settings.start_alone:
        _warn_of_pending(settings, seeds)
        raise _unreachable(settings, seeds, bound, seeds.known)
    return seeds.known


def _unreachable(
    settings: Settings, seeds: Seeds, bound: Address, addresses: Iterable[Address]
) -> SeedsUnreachable:
    """Returns the error that no seed has answered, with a hint if this socket cannot reach other machines."""
    is_confined = is_loopback(bound.host) and _any_remote(addresses)
    return SeedsUnreachable(seeds.describe(), settings.join_timeout, str(bound) if is_confined else "")


def _any_remote(addresses: Iterable[Address]) -> bool:
    return not all(is_loopback(address.host) for address in addresses)
