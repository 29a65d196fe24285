"""The warnings and errors with which a start explains why it waits or fails."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import count

import trio

from gossipgroups.discovery.seeds import NamedSeeds, Seeds
from gossipgroups.errors import DOWNLOAD_ADVICE, SeedsUnreachable
from gossipgroups.process.logs import logger
from gossipgroups.protocol.backoff import backoff
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from gossipgroups.runtime.handle import NodeHandle, Settings
from gossipgroups.runtime.seed_refresh import pending_seeds
from gossipgroups.settings.url import cluster_hint
from gossipgroups.transport.udp.advertise import is_loopback

FIRST_REMINDER, MAX_REMINDER = 60.0, 3600.0
"""Seconds between warnings while a start with `on_ready` waits."""


async def warn_while_waiting(
    handle: NodeHandle, seeds: Seeds, found: trio.Event, get_node: Callable[[], Node | None]
) -> None:
    """Warn after `join_timeout`, and then with backoff, until a seed has sent the state."""
    began = trio.current_time()
    await trio.sleep(handle.settings.join_timeout)
    for reminders in count():
        if found.is_set():
            return
        node = get_node()
        logger.warning(
            _reminder(handle.settings, seeds, node),
            coordinator=handle.settings.name,
            seeds=", ".join(seeds.describe()),
            seconds=round(trio.current_time() - began),
            bound=handle.settings.bind.removesuffix(":0"),
            key=None if node is None else node.missing_key or None,
            more=cluster_hint(seeds.describe(), handle.settings.cluster),
        )
        await trio.sleep(backoff(reminders, initial=FIRST_REMINDER, maximum=MAX_REMINDER))


def _reminder(settings: Settings, seeds: Seeds, node: Node | None) -> str:
    """Return the log message for the most specific known cause of a wait."""
    if node is not None and node.missing_key:
        return (
            "coordinator %(coordinator)r is still waiting after %(seconds)d s, because a seed (%(seeds)s) "
            "answers with key %(key)s, which it lacks; give it the cluster's current keys"
        )
    if node is not None and node.has_seed_cookie:
        return (
            "coordinator %(coordinator)r is still waiting for the cluster's state after %(seconds)d s, "
            "although a seed (%(seeds)s) has replied; " + DOWNLOAD_ADVICE
        )
    if is_unresolved(settings, seeds):
        return (
            "coordinator %(coordinator)r is still waiting for a seed (%(seeds)s) after %(seconds)d s, "
            "because none resolves to an address; check the names and the name servers%(more)s"
        )
    return (
        "coordinator %(coordinator)r is still waiting for a seed (%(seeds)s) after %(seconds)d s; "
        "check that one is running with the same cluster name and keys, and that UDP from %(bound)s "
        "reaches it%(more)s"
    )


def is_unresolved(settings: Settings, seeds: Seeds) -> bool:
    """Return whether there are seeds, but none has an address yet."""
    return bool(settings.seeds) and isinstance(seeds, NamedSeeds) and not seeds.known


def warn_of_pending(settings: Settings, seeds: Seeds) -> None:
    """Warn of the seeds whose lookup has outlasted the start."""
    if pending := pending_seeds(seeds):
        logger.warning(
            "coordinator %(coordinator)r could not resolve %(seeds)s within %(seconds)g s; check the name "
            "servers, or raise join_timeout",
            coordinator=settings.name,
            seeds=", ".join(pending),
            seconds=settings.join_timeout,
        )


def warn_of_lost_reply(settings: Settings, node: Node) -> None:
    """Warn if a seed has sent a cookie, for a start that got no ack."""
    if node.has_seed_cookie:
        logger.warning(
            "coordinator %(coordinator)r reached a seed, but got no answer to its request for the state; "
            + DOWNLOAD_ADVICE,
            coordinator=settings.name,
        )


def warn_of_loopback(settings: Settings, seeds: Seeds, node: Node, bound: Address) -> None:
    """Warn if the node looks for peers on other machines, which its socket cannot reach."""
    if not settings.seeds or not is_loopback(bound.host):
        return
    has_silent_remote_seed = not node.has_ack and _any_remote(node.seeds)
    if seeds.is_directory or has_silent_remote_seed:
        logger.warning(
            "coordinator %(coordinator)r cannot reach other machines through %(seeds)s because it is bound "
            "to %(bound)s; set bind='0.0.0.0:0'",
            coordinator=settings.name,
            seeds=", ".join(seeds.describe()),
            bound=bound,
        )


def unreachable_error(
    settings: Settings,
    seeds: Seeds,
    bound: Address,
    addresses: Iterable[Address],
    *,
    has_replied: bool = False,
) -> SeedsUnreachable:
    """Build a `SeedsUnreachable` error, with a hint if the socket cannot reach other machines."""
    is_confined = is_loopback(bound.host) and _any_remote(addresses)
    names = seeds.describe()
    hint = cluster_hint(names, settings.cluster)
    return SeedsUnreachable(
        names, settings.join_timeout, str(bound) if is_confined else "", hint=hint, has_replied=has_replied
    )


def _any_remote(addresses: Iterable[Address]) -> bool:
    return not all(is_loopback(address.host) for address in addresses)
