"""Test helpers: a seed with tooz coordinators, and recording callbacks."""

from contextlib import ExitStack
from typing import Any, cast

from tooz import coordination
from tooz.coordination import CoordinationDriver

import gossipgroups as gg
from gossipgroups.tooz import GossipDriver
from tests.support.waiting import LIMIT, address_of

GROUP = b"workers"


class Site:
    """A seed, and the tooz coordinators of a test."""

    def __init__(self, stack: ExitStack, seed: gg.BlockingCoordinator) -> None:
        self.seed = seed
        # The driver's default `join_timeout` is so short that a pause of a busy machine fails the start.
        self.url = f"gossip://{address_of(seed)}/tooz?preset=local&join_timeout={LIMIT}"
        self._stack = stack

    def create(self, member: bytes | str, **options: Any) -> GossipDriver:
        """Create a coordinator without starting it."""
        driver = coordination.get_coordinator(self.url, cast(bytes, member), **options)
        assert isinstance(driver, GossipDriver)
        return driver

    def started(self, member: bytes | str, **options: Any) -> GossipDriver:
        """Create and start a coordinator that is stopped at teardown."""
        coordinator = self.create(member, **options)
        coordinator.start()
        self._stack.callback(_stop, coordinator)
        return coordinator


def _stop(coordinator: CoordinationDriver) -> None:
    if coordinator.is_started:
        coordinator.stop()


class Recorder(list[Any]):
    """A callback that records its events."""

    __name__ = "recorder"

    def __call__(self, event: Any) -> None:
        self.append(event)


def ignore(event: Any) -> None:
    """A callback that does nothing."""


def names(seen: list[Any]) -> list[tuple[str, bytes]]:
    """Summarise events as (type name, member id) pairs."""
    return [(type(event).__name__, event.member_id) for event in seen]
