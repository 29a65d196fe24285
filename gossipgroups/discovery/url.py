"""Parses and formats endpoints ("127.0.0.1:7946") and coordinator URLs ("gossip://…").

Errors state the invalid part, its value and the expected form. Values round-trip through formatting and
parsing. No names are resolved here.
"""

from __future__ import annotations

import ipaddress
import math
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

from gossipgroups.config import PRESETS as CONFIGS
from gossipgroups.errors import InvalidValue, LimitExceeded, shortened
from gossipgroups.protocol.ids import Address, check_name
from gossipgroups.protocol.keys import looks_like_key

DEFAULT_PORT = 7946
"""The default UDP port, the same as in HashiCorp's memberlist."""

PRESETS = tuple(CONFIGS)

MAX_OPTIONS = 64
"""Limit on the options in a URL. Far fewer are defined."""

_NAME = re.compile(r"(?=.{1,253}\Z)[\w-]{1,63}(\.[\w-]{1,63})*\.?")
_NUMBER = re.compile(r"[0-9.]+(e[+-]?[0-9]+)?", re.IGNORECASE)
_LITERAL_KEY_ERROR = (
    "the URL appears to contain a literal key, which would expose it; set keys= to the path of a key file"
)
_FORM = "gossip://host:port,host:port/cluster?bind=host:port&advertise=host:port&preset=lan&keys=file"


def parse_endpoint(text: str, *, default_port: int | None = None, what: str = "endpoint") -> tuple[str, int]:
    """Return the host and port of "host:port" or "[::1]:port".

    With a `default_port`, "host" and "::1" are also accepted. Numeric hosts are canonicalised, and
    IPv4-mapped IPv6 addresses become IPv4. Raises `InvalidValue`, using `what` to label the value.
    """
    if not isinstance(text, str):
        raise InvalidValue(
            f"{what} address must be a string such as '127.0.0.1:{DEFAULT_PORT}', got {shortened(text)}"
        )
    text = text.strip()
    try:
        host, port_text = _split_endpoint(text)
        host = _parse_host(host, ipv6=text.startswith("[") or ":" in host)
        port = default_port if port_text is None else _parse_port(port_text)
        if port is None:
            raise ValueError("missing port")
    except ValueError as error:
        raise InvalidValue(
            f"invalid {what} address {text!r}: {error}; expected 'host:port' or '[ipv6]:port'"
        ) from None
    return host, port


def format_endpoint(host: str, port: int) -> str:
    """Format an endpoint for `parse_endpoint`, with an IPv6 host in brackets."""
    return str(Address(host, port))


def is_service(host: str) -> bool:
    """Return whether a name denotes a service, such as _gossip._udp.example.com, rather than a host."""
    return host.startswith("_") and "._" in host


def is_local(service: str) -> bool:
    """Return whether a seed is an mDNS service, which lies directly under `local` (RFC 6763, section 7).

    Longer domains, such as `svc.cluster.local` and `corp.local`, are served by unicast DNS.
    """
    labels = service.rstrip(".").lower().split(".")
    return is_service(service) and labels[-1] == "local" and labels[-2].startswith("_")


def check_seed(text: str) -> str:
    """Normalise a seed to "host:port" or a service name. Raises `InvalidValue`."""
    host, port = parse_endpoint(text, default_port=DEFAULT_PORT, what="seed")
    if is_service(host):
        if ":" in text:
            raise InvalidValue(
                f"invalid seed address {text!r}: each host of a service has its own port; omit ':{port}'"
            )
        return host
    if port == 0:
        raise InvalidValue(
            f"invalid seed address {text!r}: port 0 is not a valid destination; use the port that the seed "
            "is bound to"
        )
    return format_endpoint(host, port)


def _split_endpoint(text: str) -> tuple[str, str | None]:
    """Split an endpoint into host and port. Raises `ValueError` if it is malformed."""
    if text.startswith("["):
        host, closed, rest = text[1:].partition("]")
        if not closed or (rest and not rest.startswith(":")):
            raise ValueError("unmatched '[' or unexpected text after ']'")
        return host, rest[1:] if rest else None
    if text.count(":") > 1:
        return text, None
    host, colon, port = text.partition(":")
    return host, port if colon else None


def _parse_host(host: str, *, ipv6: bool) -> str:
    if not host:
        raise ValueError("missing host (use '0.0.0.0' or '[::]' for all interfaces)")
    if "%" in host:
        # The address is gossiped to peers, but a scope refers to a local interface.
        raise ValueError("an address with a scope ('%') cannot be used by other nodes")
    try:
        address = ipaddress.IPv6Address(host) if ipv6 else ipaddress.IPv4Address(host)
    except ValueError:
        if ipv6:
            raise ValueError(f"{host!r} is not an IPv6 address") from None
        # Top-level domains are never numeric, so this is a mistyped address rather than a host name.
        if host.rstrip(".").rpartition(".")[2].isdecimal():
            raise ValueError(f"{host!r} is not an IPv4 address") from None
        if not _NAME.fullmatch(host):
            raise ValueError(f"{host!r} is neither an IP address nor a host name") from None
        return host
    return (getattr(address, "ipv4_mapped", None) or address).compressed


def _parse_port(text: str) -> int:
    if not re.fullmatch("[0-9]{1,5}", text) or int(text) > 0xFFFF:
        raise ValueError(f"port must be a number from 0 to 65535, got {text!r}")
    return int(text)


@dataclass(frozen=True)
class GossipUrl:
    """A parsed `gossip://` URL. `str()` returns a URL that parses to an equal value.

    - `seeds`: "host:port" strings, or `None` to use the per-user directory.
    - `join_timeout`: in seconds.
    - `keys`: a key file path or "env:NAME", never a literal key.
    - `options`: unrecognised or empty options.
    """

    seeds: tuple[str, ...] | None = None
    cluster: str = "default"
    bind: str = "127.0.0.1:0"
    advertise: str | None = None
    preset: str = "lan"
    join_timeout: float = 5.0
    start_alone: bool = False
    keys: str | None = None
    options: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}), hash=False)

    def __str__(self) -> str:
        query = {"bind": self.bind, "preset": self.preset, "join_timeout": repr(self.join_timeout)}
        if self.advertise is not None:
            query["advertise"] = self.advertise
        if self.start_alone:
            query["start_alone"] = "yes"
        if self.keys is not None:
            query["keys"] = self.keys
        query |= self.options
        cluster = quote(self.cluster, safe="", errors="surrogateescape")
        return (
            f"gossip://{','.join(self.seeds or ())}/{cluster}?"
            f"{urlencode(query, errors='surrogateescape', quote_via=quote, safe=':[]')}"
        )


def parse_url(text: str, options: Mapping[str, str] = MappingProxyType({})) -> GossipUrl:
    """Parse a `gossip://` URL. `options` override those in the URL.

    If an option is repeated, the last value wins. Raises `InvalidValue`, or `LimitExceeded` if the cluster
    name is too long. Error messages never reveal a key.
    """
    try:
        return _parse_url(text, options)
    except (InvalidValue, LimitExceeded):
        if isinstance(text, str) and looks_like_key(text):
            raise InvalidValue(_LITERAL_KEY_ERROR) from None
        raise


def _parse_url(text: str, options: Mapping[str, str]) -> GossipUrl:
    if not isinstance(text, str):
        raise InvalidValue(f"URL must be a string, got {shortened(text)}; expected {_FORM}")
    text = text.strip()
    scheme, separator, rest = text.partition("://")
    if not separator or scheme.lower() != "gossip":
        raise InvalidValue(f"URL {text!r} does not begin with 'gossip://'; expected {_FORM}")
    if any(character <= " " or character == "\x7f" for character in text):
        raise InvalidValue(
            f"URL {text!r} contains a space or control character; percent-encode it, as in %20"
        )
    # urlsplit rejects multiple bracketed addresses in an authority, so parse that part by hand.
    end = re.search(r"[/?#]|\Z", rest)
    authority, tail = rest[: end.start()], rest[end.start() :]  # type: ignore[union-attr]
    parts = urlsplit(f"gossip://seeds{tail}")
    if "#" in tail:
        raise InvalidValue(f"URL {text!r} has a fragment, which is not supported; write '#' as %23")
    seeds = tuple(dict.fromkeys(map(check_seed, authority.split(",")))) if authority else None
    given = _parse_options(text, parts.query) | dict(options)
    if given.get("keys") == "":
        # A template may have left it empty by mistake. That must not turn encryption off.
        raise InvalidValue(
            "'keys' must not be empty; specify a key file or 'env:NAME', or omit it to disable encryption"
        )
    if any(isinstance(value, str) and looks_like_key(value) for value in (parts.query, *given.values())):
        raise InvalidValue(_LITERAL_KEY_ERROR)
    known = {key: given.pop(key) for key in _OPTIONS if given.get(key)}
    values = {"bind": default_bind(seeds)} | {key: _OPTIONS[key](value) for key, value in known.items()}
    return GossipUrl(
        seeds=seeds,
        cluster=_parse_cluster(text, parts.path[1:]),
        options=MappingProxyType(given),
        **values,
    )


def default_bind(seeds: tuple[str, ...] | None) -> str:
    """Return the most restrictive default bind endpoint that can reach the seeds.

    - Without seeds, or if all are on loopback: loopback.
    - If all seeds are IPv6 addresses: all IPv6 interfaces, as an IPv4 socket could not reach them.
    - Otherwise: all IPv4 interfaces.
    """
    hosts = [parse_endpoint(seed, default_port=DEFAULT_PORT)[0] for seed in seeds or ()]
    ipv6 = bool(hosts) and all(":" in host for host in hosts)
    if all(map(_is_loopback, hosts)):
        return "[::1]:0" if ipv6 else "127.0.0.1:0"
    return "[::]:0" if ipv6 else "0.0.0.0:0"


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower().rstrip(".") == "localhost"


def _parse_cluster(text: str, path: str) -> str:
    if not path:
        return "default"
    if "/" in path:
        raise InvalidValue(f"URL {text!r}: cluster {path!r} contains '/'; write it as %2F, or leave it out")
    return check_name("cluster", unquote(path, errors="surrogateescape"))


def _parse_options(text: str, query: str) -> dict[str, str]:
    try:
        return dict(
            parse_qsl(query, keep_blank_values=True, errors="surrogateescape", max_num_fields=MAX_OPTIONS)
        )
    except ValueError:
        raise InvalidValue(f"URL {text[:80]!r}… has more than {MAX_OPTIONS} options") from None


def _parse_bind(value: str) -> str:
    return format_endpoint(*parse_endpoint(value, default_port=DEFAULT_PORT, what="bind"))


def _parse_advertise(value: str) -> str:
    # Port 0 stands for the port that will be bound.
    return format_endpoint(*parse_endpoint(value, default_port=0, what="advertise"))


def _parse_preset(value: str) -> str:
    if value not in PRESETS:
        raise InvalidValue(f"'preset' must be one of {', '.join(PRESETS)}, got {value!r}")
    return value


def _parse_join_timeout(value: str) -> float:
    try:
        seconds = float(value) if _NUMBER.fullmatch(value) else math.nan
    except ValueError:
        seconds = math.nan
    if not 0 < seconds < math.inf:
        raise InvalidValue(
            f"'join_timeout' must be a positive number of seconds, such as 5 or 0.5, got {value!r}"
        )
    return seconds


def _parse_start_alone(value: str) -> bool:
    if value.lower() not in _YES_OR_NO:
        raise InvalidValue(f"'start_alone' must be 'yes' or 'no', got {value!r}")
    return _YES_OR_NO[value.lower()]


_YES_OR_NO = {
    "yes": True,
    "true": True,
    "on": True,
    "1": True,
    "no": False,
    "false": False,
    "off": False,
    "0": False,
}
_OPTIONS: dict[str, Callable[[str], Any]] = {
    "bind": _parse_bind,
    "advertise": _parse_advertise,
    "preset": _parse_preset,
    "join_timeout": _parse_join_timeout,
    "start_alone": _parse_start_alone,
    "keys": str,
}
