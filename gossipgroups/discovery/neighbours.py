"""Finds other coordinators on the local network, by multicast DNS (RFC 6762 and 6763).

Each coordinator registers under a user-specified service and browses for peers. Requires the `zeroconf`
extra, whose blocking calls run in worker threads.
"""

import ipaddress
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import trio

from gossipgroups.discovery.directory_entry import cluster_prefix
from gossipgroups.discovery.names import numeric_host
from gossipgroups.discovery.threads import run_in_thread
from gossipgroups.errors import InvalidValue
from gossipgroups.process.clocks import monotonic
from gossipgroups.process.green_threads import thread_patcher
from gossipgroups.protocol.backoff import backoff
from gossipgroups.protocol.ids import Address

if TYPE_CHECKING:
    from zeroconf import ServiceBrowser, ServiceInfo, Zeroconf


FIRST_BROWSE_TIMEOUT = 1.0
"""How long the first lookup waits for a reply. Peers normally reply within a fraction of a second."""
REQUEST_MILLISECONDS = 300
"""Timeout for requesting an address that was missing from an announcement."""
TOTAL_REQUEST_SECONDS = 2.0
"""Limit on the time that one lookup spends on such requests."""
WITHDRAW_SECONDS = 1.0
"""Time limit for withdrawing the announcement during shutdown."""
MIN_QUERY_INTERVAL, MAX_QUERY_INTERVAL = 2.0, 20.0
"""Bounds of the backoff between repeated queries, in seconds."""
_TYPE_PTR, _CLASS_IN = 12, 1  # RFC 1035, section 3.2
_ADVERTISED = "host"
"""The TXT key that identifies a coordinator's advertised address."""
MAX_PEERS = 64
"""Limit on peers per lookup. One live peer is enough to find the rest."""


def check_mdns(service: str) -> None:
    """Raise `InvalidValue` if threads are green. zeroconf's asyncio loop needs a native thread to itself."""
    if (library := thread_patcher()) is not None:
        raise InvalidValue(
            f"cannot use mDNS for {service!r}, because {library} has patched Python's threads; "
            "use addresses, DNS names or a seed function as seeds"
        )


class Neighbours:
    """Finds the coordinators of one cluster that announce themselves under a service."""

    is_directory = True

    def __init__(self, service: str, cluster: str) -> None:
        check_mdns(service)
        self._service = f"{service.rstrip('.').lower()}."
        self._prefix = cluster_prefix(cluster)
        self._own: tuple[Address, bytes] | None = None
        self._zeroconf: Zeroconf | None = None
        self._browser: ServiceBrowser | None = None
        self._queries = 0
        self._query_at = monotonic() + MIN_QUERY_INTERVAL
        self._announced: ServiceInfo | None = None
        self._found: dict[str, None] = {}
        """An ordered set of the announced instance names, newest last."""
        self._peer_seen = threading.Event()
        self._is_withdrawn = False
        # Worker threads outlive cancellation. The lock stops them reopening zeroconf after `withdraw`.
        self._lock = threading.Lock()

    async def announce(self, address: Address, node_id: bytes) -> None:
        """Publish or update this coordinator's address until `withdraw` is called."""
        self._own = (address, node_id)
        await self._in_thread(self._register)

    async def withdraw(self) -> None:
        """Withdraw the announcement, shielded from cancellation for up to `WITHDRAW_SECONDS`."""
        with trio.move_on_after(WITHDRAW_SECONDS, shield=True):
            await self._in_thread(self._close)

    async def addresses(self) -> tuple[Address, ...]:
        """Return the addresses of up to `MAX_PEERS` peers."""
        return await self._in_thread(self._browse)

    def describe(self) -> tuple[str, ...]:
        """Return the name of the service, for messages."""
        return (self._service.rstrip("."),)

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        """Run `work` in a thread. Raises `OSError` for socket and zeroconf errors."""

        def run() -> T:
            import zeroconf  # noqa: PLC0415

            try:
                return work()
            except zeroconf.Error as error:
                raise OSError(f"mDNS failed: {error!r}") from error

        return await run_in_thread(run, key=work)

    # In worker threads.

    def _open(self) -> Zeroconf:
        # Imported lazily, because it is optional.
        from zeroconf import ServiceBrowser, Zeroconf  # noqa: PLC0415

        if self._zeroconf is None:
            self._zeroconf = Zeroconf(use_asyncio=False)
        if self._browser is None:
            self._browser = ServiceBrowser(self._zeroconf, self._service, handlers=[self._changed])
        return self._zeroconf

    def _register(self) -> None:
        from zeroconf import ServiceInfo  # noqa: PLC0415

        with self._lock:
            if self._own is None or self._is_withdrawn:
                return
            address, node_id = self._own
            name = f"{self._prefix}{node_id.hex()}"
            info = ServiceInfo(
                self._service,
                f"{name}.{self._service}",
                port=address.port,
                parsed_addresses=_own_hosts(address.host),
                properties={_ADVERTISED: address.host},
                server=f"{name}.local.",
            )
            if self._announced is None:
                # The node ID makes the name unique, so skip probing for conflicts.
                self._open().register_service(info, cooperating_responders=True, strict=False)
            elif (info.addresses, info.text) != (self._announced.addresses, self._announced.text):
                self._open().update_service(info)
            self._announced = info

    def _browse(self) -> tuple[Address, ...]:
        from zeroconf import ServiceInfo  # noqa: PLC0415

        with self._lock:
            if self._is_withdrawn:
                return ()
            zeroconf = self._open()
        self._peer_seen.wait(FIRST_BROWSE_TIMEOUT)
        self._peer_seen.set()  # later lookups do not wait
        zeroconf.update_interfaces()
        self._repeat_query(zeroconf)
        interfaces = _interfaces()
        own = self._announced.name if self._announced is not None else None
        # Each peer that vanished without a goodbye costs a request timeout, so bound the total.
        deadline = monotonic() + TOTAL_REQUEST_SECONDS
        addresses: dict[Address, None] = {}
        for name in [name for name in reversed(list(self._found)) if name != own][:MAX_PEERS]:
            info = ServiceInfo(self._service, name)
            is_known = info.load_from_cache(zeroconf)
            if is_known or (monotonic() < deadline and info.request(zeroconf, REQUEST_MILLISECONDS)):
                announced = list(filter(None, map(numeric_host, info.parsed_addresses())))
                hosts = rank_hosts(announced, info.decoded_properties.get(_ADVERTISED), interfaces)
                addresses |= dict.fromkeys(Address(host, info.port) for host in hosts if info.port)
        return tuple(addresses)

    def _repeat_query(self, zeroconf: Zeroconf) -> None:
        """Query for the service. The browser gives up after about 14 s, when the link may still be down."""
        from zeroconf import DNSOutgoing, DNSQuestion, current_time_millis  # type: ignore[attr-defined]  # noqa: PLC0415

        if monotonic() < self._query_at:
            return
        self._queries += 1
        interval = backoff(self._queries, initial=MIN_QUERY_INTERVAL, maximum=MAX_QUERY_INTERVAL)
        self._query_at = monotonic() + interval
        query, now = DNSOutgoing(0), current_time_millis()
        query.add_question(DNSQuestion(self._service, _TYPE_PTR, _CLASS_IN))
        # Known-answer suppression (RFC 6762, section 7.1): only undiscovered nodes reply.
        for record in zeroconf.cache.get_all_by_details(self._service, _TYPE_PTR, _CLASS_IN):
            if not record.is_stale(now):
                query.add_answer_at_time(record, now)
        zeroconf.send(query)

    def _close(self) -> None:
        with self._lock:
            self._is_withdrawn = True
            if self._browser is not None:
                self._browser.cancel()  # closing zeroconf does not end the browser's thread
            if self._zeroconf is not None:
                self._zeroconf.close()

    def _changed(self, zeroconf: Zeroconf, service_type: str, name: str, state_change: Any) -> None:
        """Record an added, updated or removed peer. Called in zeroconf's thread."""
        if not name.startswith(self._prefix):
            return
        self._found.pop(name, None)
        if state_change.name != "Removed":
            self._found[name] = None
            if self._announced is None or name != self._announced.name:
                self._peer_seen.set()


def rank_hosts(
    hosts: list[str], advertised: str | None, interfaces: list[ipaddress.IPv4Interface]
) -> list[str]:
    """Return the addresses at which to contact a neighbour, those on a shared subnet first.

    The order matters because a starting node advertises its source address for the first seed.
    """
    own = {str(interface.ip) for interface in interfaces}
    # Some addresses, such as that of Docker's bridge, exist on many machines and would lead back here.
    remote = [host for host in hosts if host not in own]
    if not remote:  # the neighbour runs on this machine
        return [host for host in hosts if host == advertised] or hosts
    remote.sort(key=lambda host: host != advertised)
    subnets = [interface.network for interface in interfaces]
    on_link = [host for host in remote if any(ipaddress.ip_address(host) in subnet for subnet in subnets)]
    # Seeds are pinged indefinitely, so omit the neighbour's other networks if there is a shared one.
    return list(dict.fromkeys([*on_link, remote[0]])) if on_link else remote


def _own_hosts(advertised: str) -> list[str]:
    """Return the addresses to announce.

    The advertised one is not enough: it follows the default route, which may be a VPN that neighbours cannot
    reach, and it is loopback if there is no route. A node that advertises the VPN's address can be declared
    dead once before it switches, which binding to the local network's address prevents.
    """
    if ":" in advertised:  # an IPv6 socket receives no IPv4
        return [advertised]
    others = sorted(str(interface.ip) for interface in _interfaces() if not interface.ip.is_loopback)
    return list(dict.fromkeys([advertised, *others]))


def _interfaces() -> list[ipaddress.IPv4Interface]:
    import ifaddr  # noqa: PLC0415 - comes with zeroconf

    ips = [ip for adapter in ifaddr.get_adapters() for ip in adapter.ips if ip.is_IPv4]
    return [ipaddress.IPv4Interface((ip.ip, ip.network_prefix)) for ip in ips]
