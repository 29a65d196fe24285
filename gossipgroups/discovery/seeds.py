"""Seeds: addresses at which other coordinators may run, from names that the user gives.

A seed is only tried: one datagram is sent there, so a wrong or old seed does no harm. If names do not
resolve, or the user's function raises, that is logged, and never raised.
"""

from __future__ import annotations

import contextlib
import importlib.util
import itertools
import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Protocol

import trio

from gossipgroups.discovery.names import RESOLVE_SECONDS, addresses_of, ask_system
from gossipgroups.discovery.neighbours import Neighbours
from gossipgroups.discovery.service_records import look_up_service
from gossipgroups.discovery.url import DEFAULT_PORT, check_seed, is_local, is_service, parse_endpoint
from gossipgroups.errors import GossipError, InvalidValue, shortened
from gossipgroups.logs import discovery_logger as logger
from gossipgroups.protocol.ids import Address

FindSeeds = Callable[[], Awaitable[Iterable[str]]]
"""Returns seeds. Called again and again, for as long as the coordinator runs."""


class Seeds(Protocol):
    """A source of addresses at which other coordinators may run."""

    @property
    def is_directory(self) -> bool:
        """Whether coordinators announce themselves here, and so find each other without known addresses."""

    async def addresses(self) -> tuple[Address, ...]:
        """Returns the addresses to try now, the best first. Called again while the coordinator runs."""

    def describe(self) -> tuple[str, ...]:
        """Returns the names of the sources, for messages."""

    async def announce(self, address: Address, node_id: bytes) -> None:
        """Let others find this coordinator here until `withdraw`. Called again, it changes the address."""

    async def withdraw(self) -> None:
        """Remove the announcement. Runs also when cancelled."""


class Resolver(Protocol):
    """Looks up names."""

    async def look_up(self, name: str) -> Sequence[str]:
        """Returns the numeric addresses of a host. If there are none, it may also raise `OSError`."""

    async def look_up_service(self, service: str) -> Sequence[tuple[str, int]]:
        """Returns hosts and ports of a service, the best first. If there are none, it may raise `OSError`."""

    def neighbours(self, service: str, cluster: str) -> Seeds:
        """Returns a source of the coordinators that announce themselves on the local network."""


class SystemResolver:
    """The operating system's resolver, DNS, and multicast DNS."""

    async def look_up(self, name: str) -> Sequence[str]:  # noqa: D102
        return await ask_system(name)

    async def look_up_service(self, service: str) -> Sequence[tuple[str, int]]:  # noqa: D102
        return await look_up_service(service)

    def neighbours(self, service: str, cluster: str) -> Seeds:  # noqa: D102
        return Neighbours(service, cluster)


SYSTEM: Resolver = SystemResolver()


class NamedSeeds:
    """Seeds that the user has named, in a list or by a function.

    Each call of `addresses` asks the function and resolves all names again. If one fails, its last result is
    used.
    """

    def __init__(
        self,
        seeds: Iterable[str] | FindSeeds,
        cluster: str = "default",
        resolver: Resolver = SYSTEM,
    ) -> None:
        """Raises `InvalidValue` for a seed of a wrong form."""
        self._find = seeds if callable(seeds) else None
        self._seeds = () if callable(seeds) else check_seeds(seeds)
        self._cluster = cluster
        self._resolver = resolver
        self._known: dict[str, tuple[Address, ...]] = {}
        self._failing: set[str] = set()
        self._complaint = ""
        """What was last logged about the function."""
        self._neighbours: dict[str, Seeds] = {}
        self._own: tuple[Address, bytes] | None = None

    @property
    def is_directory(self) -> bool:
        """Whether one of the seeds is a service of the local network."""
        return any(is_service(seed) and is_local(seed) for seed in self._seeds)

    async def addresses(self) -> tuple[Address, ...]:
        """Returns the addresses of all seeds, in the order of the seeds.

        Takes at most `RESOLVE_SECONDS`, after the user's function has returned. If the caller has a deadline,
        this ends early: when the first name has resolved, the others get half of the time that is left. The
        caller needs the rest to contact the seed. The next call looks up the missing names again.
        """
        if self._find is not None:
            await self._ask(self._find)
        async with trio.open_nursery() as nursery:
            for seed in self._seeds:
                nursery.start_soon(self._refresh, seed, nursery.cancel_scope)
        known = (self._known.get(seed, ()) for seed in self._seeds)
        return tuple(dict.fromkeys(itertools.chain.from_iterable(known)))

    def describe(self) -> tuple[str, ...]:
        """Returns the seeds as "host:port"."""
        if self._find is not None and not self._seeds:
            return (f"{getattr(self._find, '__name__', 'a function')}(), which has named none",)
        return self._seeds

    async def announce(self, address: Address, node_id: bytes) -> None:
        """Announce this coordinator at the next `addresses`, if a seed is a service of the local network."""
        await trio.lowlevel.checkpoint()
        self._own = (address, node_id)

    async def withdraw(self) -> None:
        """Remove the announcement. Runs also when cancelled."""
        async with trio.open_nursery() as nursery:
            for neighbours in self._neighbours.values():
                nursery.start_soon(neighbours.withdraw)

    async def _ask(self, find: FindSeeds) -> None:
        try:
            self._seeds = check_seeds(await find())
            self._complaint = ""
        except Exception as error:  # whatever the user's function raises
            complaint = str(error) if isinstance(error, GossipError) else repr(error)
            if complaint != self._complaint:
                self._complaint = complaint
                logger.warning(
                    "seeds are not named anew: %(error)s. Those named before are kept", error=complaint
                )

    async def _refresh(self, seed: str, others: trio.CancelScope) -> None:
        found = await self._resolve(seed)
        if found:
            if others.deadline == math.inf:
                others.deadline = (trio.current_time() + trio.current_effective_deadline()) / 2
            self._known[seed] = found
            self._failing.discard(seed)
        elif seed not in self._failing and not is_local(seed):  # the first on a local network finds nobody
            self._failing.add(seed)
            logger.warning(
                "seed %(seed)s does not resolve to any address; it will be asked for again", seed=seed
            )

    async def _resolve(self, seed: str) -> tuple[Address, ...]:
        host, port = parse_endpoint(seed, default_port=DEFAULT_PORT)
        if is_service(host):
            return await (self._meet(host) if is_local(host) else self._resolve_service(host))
        return await addresses_of(host, port, self._resolver.look_up)

    async def _meet(self, service: str) -> tuple[Address, ...]:
        if service not in self._neighbours:
            self._neighbours[service] = self._resolver.neighbours(service, self._cluster)
        neighbours = self._neighbours[service]
        if self._own is None:
            return await neighbours.addresses()
        await neighbours.announce(*self._own)
        # With its own address among the seeds, a node may start a cluster alone.
        return (*await neighbours.addresses(), self._own[0])

    async def _resolve_service(self, service: str) -> tuple[Address, ...]:
        places: Sequence[tuple[str, int]] = ()
        with trio.move_on_after(RESOLVE_SECONDS), contextlib.suppress(OSError, ValueError):
            places = await self._resolver.look_up_service(service)
        found: dict[tuple[str, int], tuple[Address, ...]] = dict.fromkeys(places, ())

        async def find(place: tuple[str, int]) -> None:
            found[place] = await addresses_of(*place, self._resolver.look_up)

        async with trio.open_nursery() as nursery:
            for place in found:
                nursery.start_soon(find, place)
        return tuple(dict.fromkeys(itertools.chain.from_iterable(found.values())))


def check_seeds(seeds: object) -> tuple[str, ...]:
    """Returns each seed once, in its canonical form. Raises `InvalidValue`."""
    if isinstance(seeds, str | bytes) or not isinstance(seeds, Iterable):
        raise InvalidValue(
            f"seeds must be an iterable of 'host:port', not {shortened(seeds)}: put it in a list"
        )
    checked = tuple(dict.fromkeys(map(check_seed, seeds)))
    for service in filter(is_service, checked):
        library = "zeroconf" if is_local(service) else "dns"  # its extra has the same name
        if importlib.util.find_spec(library) is None:
            raise InvalidValue(f"seed {service!r} needs a library: pip install 'gossipgroups[{library}]'")
    return checked
