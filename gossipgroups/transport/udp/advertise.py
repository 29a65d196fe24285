"""Finds the address that a node tells others, and notices when it must change.

If a node is bound to all interfaces and the user has given no address, it tells the address from which this
machine sends to the other nodes. It keeps that address for as long as the machine has it. So a second network
changes nothing. The kernel is asked for the address, and no datagram is sent for that.
"""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from ipaddress import ip_address
from typing import Protocol

from gossipgroups.discovery.names import LookUp, addresses_of
from gossipgroups.discovery.url import DEFAULT_PORT, parse_endpoint
from gossipgroups.errors import InvalidValue
from gossipgroups.logs import logger
from gossipgroups.protocol.ids import Address
from gossipgroups.transport.udp.binding import prefer_lasting
from gossipgroups.transport.udp.interface import family

ANYWHERE = (Address("2001:db8::1", DEFAULT_PORT), Address("192.0.2.1", DEFAULT_PORT))
"""Addresses for documentation. Nobody has them, so the way to them is the default route."""

CHECK_INTERVAL = 0.25
"""The shortest time between two checks. They are made in turns that the node takes anyway."""


async def first_address(
    bound: Address, advertise: str | None, seeds: Iterable[Address], look_up: LookUp
) -> Address:
    """Returns the address to tell others at the start: `advertise` if it is given, otherwise the bound one.

    A bound wildcard is replaced by the address from which this machine sends to a seed. Without such a seed,
    it is the one of the default route. Without a route, it is loopback, with a warning.

    Raises `InvalidValue` if `advertise` names no usable address.
    """
    if advertise is not None:
        return await _named_address(bound, advertise, look_up)
    if not ip_address(bound.host).is_unspecified:
        return bound
    # A seed on loopback tells nothing about the way to the others, so it is asked after the other seeds.
    for target in (*sorted(seeds, key=lambda seed: is_loopback(seed.host)), *ANYWHERE):
        if family(target) == family(bound):
            host = local_host(target.host)
            if host is not None and (is_for_others(host) or is_loopback(target.host)):
                return Address(host, bound.port)
    loopback = Address("::1" if ":" in bound.host else "127.0.0.1", bound.port)
    logger.warning(
        "bound to %(bound)s, but there is no route to a seed or anywhere: others are told %(address)s until "
        "this machine has another address and hears somebody. Or give advertise= to name one",
        bound=bound,
        address=loopback,
    )
    return loopback


async def _named_address(bound: Address, advertise: str, look_up: LookUp) -> Address:
    host, port = parse_endpoint(advertise, default_port=0, what="advertise")
    found = await addresses_of(host, port or bound.port, look_up)
    if not found:
        raise InvalidValue(
            f"advertise {advertise!r} does not resolve: give an IP address, or a name that DNS has"
        )
    best = next((address for address in found if family(address) == family(bound)), found[0])
    numeric = ip_address(best.host)
    if numeric.is_unspecified or numeric.is_multicast:
        raise InvalidValue(
            f"advertise {advertise!r}: {best.host} cannot be sent to; name one address of this node"
        )
    return best


class AddressFinder(Protocol):
    """Finds the address to tell others while the node runs."""

    def on_datagram(self, source: Address) -> None:
        """Note where a datagram has come from."""

    def check(self, others: Iterable[Address], *, is_unreachable: bool, now: float) -> Address | None:
        """Returns the address to tell from now on, or `None` if it stays the same.

        - `others`: nodes that this one sends to.
        - `is_unreachable`: whether they cannot reach this node at the address that it tells. Its link may be
          down.
        """


class OwnAddress:
    """The `AddressFinder` of the kernel's network. `told` is the address that others know."""

    def __init__(self, bound: Address, told: Address) -> None:
        self.told: Address = told
        self._bound = bound
        self._heard: Address | None = None
        """The source of the last datagram that came from another address than loopback."""
        self._check_at = 0.0

    def on_datagram(self, source: Address) -> None:  # noqa: D102
        if not is_loopback(source.host):
            self._heard = source
            if is_loopback(self.told.host):  # another machine is reachable now, and cannot use that address
                self._check_at = 0.0

    def check(  # noqa: D102
        self, others: Iterable[Address], *, is_unreachable: bool, now: float
    ) -> Address | None:
        if now < self._check_at:
            return None
        self._check_at = now + CHECK_INTERVAL
        # Nodes that only hear others of this machine keep loopback, and so do not depend on a network.
        is_well = self._heard is None if is_loopback(self.told.host) else has_address(self.told.host)
        if is_well and not is_unreachable:
            return None
        host = self._best(others, failed=self.told.host if is_well else "")
        if host is None or host == self.told.host:
            return None
        self.told = Address(host, self._bound.port)
        return self.told

    def _best(self, others: Iterable[Address], failed: str) -> str | None:
        """Returns the address from which this machine sends to most of the others, or `None` without a route.

        In a tie, the default route decides: a single other node may be a container on this machine, which is
        reached from a special address. `failed` is an address at which the others cannot reach this node, and
        is left out.
        """
        heard = () if self._heard is None else (self._heard,)
        anywhere = () if failed else ANYWHERE
        targets = dict.fromkeys(each.host for each in (*anywhere, *heard, *others))
        hosts = [local_host(each) for each in targets if (":" in each) == (":" in self._bound.host)]
        votes = Counter(host for host in hosts if host is not None and host != failed and is_for_others(host))
        return max(votes, key=votes.__getitem__, default=None)


@lru_cache(maxsize=4096)
def is_loopback(host: str) -> bool:
    """Returns whether an address is loopback. Cached, as it is called for each datagram."""
    return ip_address(host).is_loopback


def is_for_others(host: str) -> bool:
    """Returns whether other machines could use an address of this one."""
    numeric = ip_address(host)
    needs_scope = numeric.version == 6 and numeric.is_link_local
    return not (numeric.is_loopback or numeric.is_unspecified or needs_scope)


def local_host(target: str) -> str | None:
    """Returns the address from which the kernel sends to a host, or `None` without a route."""
    try:
        with socket.socket(family(Address(target, 0)), socket.SOCK_DGRAM) as sock:
            prefer_lasting(sock)
            sock.connect((target, DEFAULT_PORT))
            return str(sock.getsockname()[0]).partition("%")[0]
    except OSError:
        return None


def has_address(host: str) -> bool:
    """Returns whether this machine has an address. The kernel sends to its own addresses from themselves."""
    return local_host(host) == host
