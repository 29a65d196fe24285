"""The warnings and errors with which a start explains why it waits or fails."""

from collections.abc import Callable, Iterable
from itertools import count

import trio

from gossipgroups.discovery.seeds import NamedSeeds, Seeds
from gossipgroups.errors import DOWNLOAD_ADVICE, SeedsUnreachable
from gossipgroups.process.logs import logger
from gossipgroups.protocol.backoff import backoff
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.joining.status import StartStatus
from gossipgroups.protocol.node import Node
from gossipgroups.runtime.door import Door
from gossipgroups.runtime.handle import NodeHandle, Settings
from gossipgroups.runtime.seed_refresh import pending_seeds
from gossipgroups.runtime.start_rules import Cause, Fail
from gossipgroups.settings.url import cluster_hint
from gossipgroups.transport.udp.advertise import is_loopback

FIRST_REMINDER, MAX_REMINDER = 60.0, 3600.0
"""Seconds between warnings while a start with `on_ready` waits."""


async def warn_while_waiting(
    handle: NodeHandle,
    seeds: Seeds,
    found: trio.Event,
    get_node: Callable[[], Node | None],
    get_door: Callable[[], Door | None],
) -> None:
    """Warn after `join_timeout`, and then with backoff, until a seed has sent the state."""
    began = trio.current_time()
    await trio.sleep(handle.settings.join_timeout)
    for reminders in count():
        if found.is_set():
            return
        node = get_node()
        status = StartStatus() if node is None else node.start_status
        logger.warning(
            _reminder(handle.settings, seeds, status),
            coordinator=handle.settings.name,
            seeds=", ".join(seeds.describe()),
            seconds=round(trio.current_time() - began),
            bound=handle.settings.bind.removesuffix(":0"),
            key=status.missing_key or None,
            more=cluster_hint(seeds.describe(), handle.settings.cluster) + _advice_of(get_door()),
        )
        await trio.sleep(backoff(reminders, initial=FIRST_REMINDER, maximum=MAX_REMINDER))


def _advice_of(door: Door | None) -> str:
    return "" if door is None else door.advice


def _reminder(settings: Settings, seeds: Seeds, status: StartStatus) -> str:
    """Return the log message for the most specific known cause of a wait."""
    if status.missing_key:
        return (
            "coordinator %(coordinator)r is still waiting after %(seconds)d s, because a seed (%(seeds)s) "
            "answers with key %(key)s, which it lacks; give it the cluster's current keys"
        )
    if status.has_seed_cookie:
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


def warn_of_opening(
    settings: Settings, seeds: Seeds, node: Node, bound: Address, *, needs_seed: bool
) -> None:
    """Warn of whatever a coordinator lacks when it opens."""
    status = node.start_status
    if not status.has_ack:
        warn_of_pending(settings, seeds)
    if needs_seed and not status.has_ack:
        _warn_of_lost_reply(settings, status)
        logger.warning(
            "coordinator %(coordinator)r is starting alone: no reply from seeds %(seeds)s; retrying",
            coordinator=settings.name,
            seeds=", ".join(seeds.describe()),
        )
    _warn_of_loopback(settings, seeds, node, bound)
    if status.is_downloading:
        logger.warning(
            "coordinator %(coordinator)r is starting with incomplete membership: state transfer did not "
            "finish within %(seconds)g s, and continues in the background",
            coordinator=settings.name,
            seconds=settings.join_timeout,
        )


def report_failure(
    settings: Settings, seeds: Seeds, node: Node, bound: Address, door: Door | None, failure: Fail
) -> SeedsUnreachable:
    """Log the warnings that accompany a failed start, and return its error."""
    status = node.start_status
    match failure.cause:
        case Cause.NO_ANSWER:
            warn_of_pending(settings, seeds)
            _warn_of_lost_reply(settings, status)
            return unreachable_error(
                settings, seeds, bound, node.seeds, door=door, has_replied=status.has_seed_cookie
            )
        case Cause.MISSING_KEY:
            return SeedsUnreachable(seeds.describe(), settings.join_timeout, key=status.missing_key)
        case Cause.LARGE_DATAGRAMS_LOST:
            hint = (
                "the seed's small datagrams arrive, but its large datagrams are lost. Allow IP fragments, or "
                "raise the path MTU to 1,280 bytes; `gossipgroups check` measures it"
            )
        case Cause.SLOW_DOWNLOAD:
            rate = failure.bytes_per_second / 1000
            # Repairs vary their order, so records also trickle in on a path that loses large datagrams.
            hint = (
                f"more is arriving at {rate:,.0f} kB/s, so the link or the seed is too slow; raise "
                "join_timeout. If both should be much faster, check that the seed's large datagrams are not "
                "lost"
            )
        case Cause.STALLED_DOWNLOAD:
            hint = "" if status.has_ack else DOWNLOAD_ADVICE
    return SeedsUnreachable(seeds.describe(), settings.join_timeout, received=status.records, hint=hint)


def _warn_of_lost_reply(settings: Settings, status: StartStatus) -> None:
    """Warn if a seed has sent a cookie, for a start that got no ack."""
    if status.has_seed_cookie:
        logger.warning(
            "coordinator %(coordinator)r reached a seed, but got no answer to its request for the state; "
            + DOWNLOAD_ADVICE,
            coordinator=settings.name,
        )


def _warn_of_loopback(settings: Settings, seeds: Seeds, node: Node, bound: Address) -> None:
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
    door: Door | None = None,
    has_replied: bool = False,
) -> SeedsUnreachable:
    """Build a `SeedsUnreachable` error, with a hint if the socket cannot reach other machines."""
    is_confined = is_loopback(bound.host) and _any_remote(addresses)
    names = seeds.describe()
    hint = cluster_hint(names, settings.cluster) + _advice_of(door)
    return SeedsUnreachable(
        names, settings.join_timeout, str(bound) if is_confined else "", hint=hint, has_replied=has_replied
    )


def _any_remote(addresses: Iterable[Address]) -> bool:
    return not all(is_loopback(address.host) for address in addresses)
