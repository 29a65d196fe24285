"""Parses endpoints ("127.0.0.1:7946"), seed lists and coordinator URLs ("gossip://…").

Flags, environment variables and tooz options reach `parse_url` as overrides, so they share its syntax.
Errors state the invalid part, its value and the expected form. No names are resolved here.
"""

import ipaddress
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import islice
from types import MappingProxyType
from typing import Any
from urllib.parse import parse_qsl, quote, unquote

from gossipgroups.config import PRESETS, Config
from gossipgroups.errors import InvalidValue, LimitExceeded, hides_variables, without_password
from gossipgroups.protocol.ids import Address, check_name
from gossipgroups.protocol.keys import looks_like_key
from gossipgroups.settings.mistakes import fault_in_name, purpose_of
from gossipgroups.settings.parsing import (
    CONFIG_FIELDS,
    HIDDEN,
    parse_boolean,
    parse_overrides,
    parse_preset,
    parse_timeout,
    quoted,
    suggestion,
)

DEFAULT_PORT = 7946
"""The default UDP port, the same as in HashiCorp's memberlist."""

FIRST_UNPRIVILEGED_PORT = 1024

MAX_OPTIONS = 64
"""Limit on the options in a URL. Fewer are defined."""
MAX_SEEDS = 8192
"""Limit on a list of seeds, which may name every node of the largest cluster."""
MAX_URL_CHARACTERS = 65_536
"""Limit on a URL or an address."""
MAX_SEED_CHARACTERS = 1_000_000
"""Limit on a string of seeds. It leaves room for `MAX_SEEDS` long names."""

_NAME = re.compile(r"(?=.{1,253}\Z)[\w-]{1,63}(\.[\w-]{1,63})*\.?")
_LITERAL_KEY_ERROR = (
    "the URL appears to contain a literal key, which would expose it; set keys= to the path of a key file"
)
_LOCKS = re.compile(r"(?i)((?:^|&)locks?=)([^&#]+)")  # also when it is misspelt
_FORM = "gossip://host:port,host:port/cluster?bind=host:port&advertise=host:port&preset=lan&keys=file"
MISPLACED = {
    "cluster": "the cluster name is the URL's path, as in gossip:///shop",
    "seeds": "the seeds follow the scheme, as in gossip://host1,host2/shop",
    **{
        name: f"pass {name!r} as an argument of get_coordinator"
        for name in ("member_id", "lease", "config", "polled", "on_ready")
    },
}
"""Advice for the settings that are mistaken for URL options."""

Endpoint = str | Address
"""A "host:port" string or an `Address`."""
SeedList = Endpoint | Iterable[Endpoint]
"""One or more seeds. A string may contain several, separated by commas or whitespace."""


def parse_endpoint(text: str, *, default_port: int | None = None, what: str = "endpoint") -> tuple[str, int]:
    """Return the host and port of "host:port" or "[::1]:port".

    With a `default_port`, "host" and "::1" are also accepted. Numeric hosts are canonicalised, and
    IPv4-mapped IPv6 addresses become IPv4. Raises `InvalidValue`, using `what` to label the value.
    """
    if not isinstance(text, str):
        raise InvalidValue(
            f"{what} address must be a string such as '127.0.0.1:{DEFAULT_PORT}', got {quoted(text)}"
        )
    _check_length(f"the {what} address", text)
    text = without_password(text.strip(), is_address=True)
    try:
        host, port_text = _split_endpoint(text)
        host = _parse_host(host, ipv6=text.startswith("[") or ":" in host)
        port = default_port if port_text is None else _parse_port(port_text)
        if port is None:
            raise ValueError("missing port")
    except ValueError as error:
        if looks_like_key(text):
            raise InvalidValue(f"invalid {what} address {quoted(text)}") from None
        raise InvalidValue(
            f"invalid {what} address {text!r}: {error}; expected 'host:port' or '[ipv6]:port'"
        ) from None
    return host, port


def _check_length(what: str, text: str, limit: int = MAX_URL_CHARACTERS) -> None:
    """Raise `LimitExceeded` before a huge text is searched for secrets, or quoted in an error."""
    if len(text) > limit:
        raise LimitExceeded(what, len(text), limit, "characters", "check where it comes from")


def _parse_setting(text: str, *, default_port: int, what: str) -> tuple[str, int]:
    """Like `parse_endpoint`, but refuse an IPv6 address whose last group was probably meant as a port."""
    address, _, last = text.strip().rpartition(":") if isinstance(text, str) else ("", "", "")
    if re.fullmatch("[1-9][0-9]{3,4}", last) and int(last) >= FIRST_UNPRIVILEGED_PORT and _is_ipv6(address):
        whole = f"{address}:{last}"
        other = f", or '[{whole}]' if all of it is the address" if _is_ipv6(whole) else ""
        raise InvalidValue(
            f"invalid {what} address {whole!r}: an IPv6 address needs brackets; write '[{address}]:{last}' "
            f"if {last} is the port{other}"
        )
    return parse_endpoint(text, default_port=default_port, what=what)


def _is_ipv6(text: str) -> bool:
    try:
        return ipaddress.IPv6Address(text).scope_id is None
    except ValueError:
        return False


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
    host, port = _parse_setting(text, default_port=DEFAULT_PORT, what="seed")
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


def parse_seeds(seeds: object) -> tuple[str, ...]:
    """Normalise a `SeedList`, dropping blanks and duplicates. Raises `InvalidValue` or `LimitExceeded`."""
    single = _as_text(seeds)
    if isinstance(single, bytes) or not isinstance(single, Iterable):
        raise InvalidValue(f"'seeds' must be 'host:port' strings or Address objects, got {quoted(seeds)}")
    items = [single] if isinstance(single, str) else list(islice(single, MAX_SEEDS + 1))  # it may be endless
    _check_seed_count(len(items))
    listed: list[str] = []
    for item in map(_as_text, items):
        listed += _split_seeds(item) if isinstance(item, str) else [item]
        _check_seed_count(len(listed))
    checked = dict.fromkeys(map(check_seed, listed))
    if items and not checked:
        # A template probably left it blank. Starting a separate cluster would hide that.
        raise InvalidValue("'seeds' is empty; specify a seed, or omit it to find local nodes")
    return tuple(checked)


def _check_seed_count(count: int) -> None:
    if count > MAX_SEEDS:
        raise LimitExceeded("'seeds'", count, MAX_SEEDS, "entries or more", "list only a few hosts")


def _split_seeds(text: str) -> list[str]:
    _check_length("'seeds'", text, MAX_SEED_CHARACTERS)
    return without_password(text, is_address=True).replace(",", " ").split()


def parse_bind(value: object, seeds: tuple[str, ...] | None = None) -> str:
    """Normalise a bind address. ":7946" means all interfaces, of the family that can reach the `seeds`."""
    text = _as_text(value)
    if isinstance(text, str) and re.fullmatch(r"\s*:[^:]+", text):
        text = ("[::]" if default_bind(seeds).startswith("[") else "0.0.0.0") + text.strip()  # noqa: S104
    return format_endpoint(*_parse_setting(text, default_port=DEFAULT_PORT, what="bind"))


def parse_advertise(value: object) -> str:
    """Normalise an advertised address. Port 0, the default, stands for the port that will be bound."""
    return format_endpoint(*_parse_setting(_as_text(value), default_port=0, what="advertise"))


def _as_text(value: object) -> Any:
    """Format an `Address` or a (host, port) pair, and return other values unchanged."""
    match value:
        case (str(host), int(port)) if port.bit_length() <= 64:
            return format_endpoint(host, port)
    return value


def _split_endpoint(text: str) -> tuple[str, str | None]:
    """Split an endpoint into host and port. Raises `ValueError` if it is malformed."""
    if "://" in text:
        raise ValueError("this is a URL")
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
    """A parsed `gossip://` URL.

    - `seeds`: "host:port" strings, or `None` to use the per-user directory.
    - `join_timeout`: in seconds.
    - `keys`: a key file path, "env:NAME" or "plain", never a literal key. An override may be any `Keys`.
    - `namespace`: extends `cluster`; see `full_cluster`.
    - `overrides`: values for `Config` fields.
    - `options`: unrecognised or empty options.
    - `stated`: the names of the settings that were given.
    - `redacted`: the part of the URL that errors may show, if the rest may contain a password.
    """

    seeds: tuple[str, ...] | None = None
    cluster: str = "default"
    bind: str = "127.0.0.1:0"
    advertise: str | None = None
    preset: str = "lan"
    join_timeout: float = 5.0
    start_alone: bool = False
    keys: Any = None
    namespace: str | None = None
    overrides: Mapping[str, float] = field(default_factory=lambda: MappingProxyType({}), hash=False)
    options: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}), hash=False)
    stated: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    redacted: str | None = field(default=None, compare=False, repr=False)

    @property
    def full_cluster(self) -> str:
        """The name under which the cluster runs."""
        if self.namespace is None:
            return self.cluster
        return self.namespace if self.cluster == "default" else f"{self.cluster}.{self.namespace}"

    def config(self, base: Config | None = None) -> Config:
        """Return `base`, or else the preset, with the overrides applied. Raises `InvalidValue`."""
        config = PRESETS[self.preset]() if base is None else base
        return config.but(**self.overrides) if self.overrides else config

    def check_options(self) -> None:
        """Raise `InvalidValue` if there are unknown or empty options."""
        if not self.options:
            return
        name = min(self.options)
        if self.redacted is not None and name not in self.redacted:
            raise _redacted_error(self.redacted)
        if advice := MISPLACED.get(name) or MISPLACED.get(f"{name}s"):
            raise InvalidValue(f"unknown URL option {name!r}; {advice}")
        if name in OPTIONS:
            raise InvalidValue(f"URL option {name!r} is empty; specify a value, or omit the option")
        raise InvalidValue(
            f"unknown URL option {quoted(name)}{suggestion(name, OPTIONS)}; valid options are bind, "
            "advertise, preset, join_timeout, start_alone, keys, namespace and the fields of Config"
        )

    def __repr__(self) -> str:
        # A misplaced or unknown option may have a password.
        shown = vars(self) | {
            "cluster": shown_cluster(self.cluster),
            "options": dict.fromkeys(self.options, HIDDEN),
        }
        del shown["stated"], shown["redacted"]
        return f"GossipUrl({', '.join(f'{name}={value!r}' for name, value in shown.items())})"


@hides_variables
def parse_url(text: str, overrides: Mapping[str, object] = MappingProxyType({})) -> GossipUrl:
    """Parse a `gossip://` URL. `overrides` replace its "seeds", its "cluster" or any of the `OPTIONS`.

    Raises `InvalidValue`, or `LimitExceeded` if the URL, its seeds or its cluster name are too long. Error
    messages never reveal a key or a password.
    """
    if not isinstance(text, str):
        raise InvalidValue(f"URL must be a string, got {quoted(text)}; expected {_FORM}")
    return parse_redacting(text, lambda url: _parse_url(url, overrides))


def parse_redacting[T](url: str, parse: Callable[[str], T]) -> T:
    """Call `parse` with the URL, minus the value of `locks`. Replace its error if the URL may hold a secret.

    A parser splits a password at any delimiter in it, and the part that it then quotes is not recognisable.
    """
    _check_length("the URL", url)
    url = _hide_locks(url)
    try:
        return parse(url)
    except InvalidValue, LimitExceeded:
        redacted = without_password(url, is_address=True)
        if redacted == url and not looks_like_key(url):
            raise
    # Outside the handler, because even `from None` keeps the original in `__context__`.
    raise InvalidValue(_LITERAL_KEY_ERROR) if looks_like_key(url) else _redacted_error(redacted)


def _redacted_error(redacted: str) -> InvalidValue:
    return InvalidValue(
        f"invalid URL {redacted!r}, whose rest may contain a password; remove any login or password, or move "
        f"it to the tooz driver's option 'locks', and write other at signs as %40; expected {_FORM}"
    )


def shown_cluster(cluster: str) -> str:
    """Return a cluster name without the value of any URL option that has slipped into it."""
    option = re.search("&[^=]*=", cluster)
    shown = cluster if option is None else cluster[: option.start()]
    return (
        without_password(shown)
        if without_password(shown) != shown or option is None
        else f"{shown}{option[0]}…"
    )


def cluster_hint(seeds: tuple[str, ...], cluster: str) -> str:
    """Return advice to append to a failure to join, if the only seed may be a misplaced cluster name."""
    match = re.fullmatch(rf"([\w-]+):{DEFAULT_PORT}", ",".join(seeds))
    if match is None or cluster != "default" or is_loopback_name(match[1]):
        return ""
    return f"; if {match[1]!r} is the cluster name rather than a host, write gossip:///{match[1]}"


def _hide_locks(url: str) -> str:
    """Replace the value of the tooz driver's option `locks`, which may contain a password.

    Raises `InvalidValue` if part of that value could be taken for a seed, the cluster or another option.
    """
    base, mark, query = url.partition("?")
    hidden = base + mark + _LOCKS.sub(r"\1hidden", query)
    is_ambiguous = any(
        "+" in value or "@" in rest or (rest and "?" in value)
        for match in _LOCKS.finditer(query)
        for value, rest in [(match[2], query[match.end() :])]
        if ":" in value
    )
    if is_ambiguous or re.search(r"(?i)\blocks[=: ]?[\w+]+:/", unquote(hidden)):
        raise InvalidValue(
            "cannot tell where the URL option 'locks' begins and ends (hidden, because it may contain a "
            "password); percent-encode its value, as in ?preset=lan&locks=mysql%3A%2F%2Fhost%2Fdatabase"
        )
    return hidden


def _parse_url(text: str, overrides: Mapping[str, object]) -> GossipUrl:
    authority, path, query = _split_url(text)
    redacted = without_password(text)
    in_url = parse_query(query)
    if any(map(looks_like_key, (query, *in_url.values()))):
        raise InvalidValue(_LITERAL_KEY_ERROR)
    given = _merge_options(in_url, overrides)
    named = overrides.get("seeds", authority or None)
    seeds = None if named is None else parse_seeds(named)
    cluster = _parse_name(overrides["cluster"]) if "cluster" in overrides else _parse_path(text, path)
    is_stated = {"seeds": named is not None, "cluster": "cluster" in overrides or bool(path)}
    return GossipUrl(
        seeds=seeds,
        cluster=cluster,
        bind=parse_bind(given["bind"], seeds) if "bind" in given else default_bind(seeds),
        **{name: parse(given[name]) for name, parse in _PARSERS.items() if name in given},
        overrides=MappingProxyType(
            parse_overrides({name: value for name, value in given.items() if name in CONFIG_FIELDS})
        ),
        options=MappingProxyType({name: value for name, value in in_url.items() if name not in given}),
        stated=frozenset(given).union(name for name in is_stated if is_stated[name]),
        redacted=None if redacted == text else redacted,
    )


def _merge_options(in_url: Mapping[str, str], overrides: Mapping[str, object]) -> dict[str, object]:
    """Return the known options that have a value. An override wins, and an empty one unsets its option."""
    given = {name: value for name, value in {**in_url, **overrides}.items() if name in OPTIONS}
    # A template may have left these empty by mistake. That must not change the cluster.
    if given.get("keys") == "":
        raise InvalidValue(
            "'keys' must not be empty; specify a key file, 'env:NAME', or 'plain' to run without encryption"
        )
    if given.get("namespace") == "":
        raise InvalidValue("'namespace' must not be empty; specify a name, or omit the option")
    if isinstance(keys := given.get("keys"), str) and "://" in keys:
        raise InvalidValue("'keys' must be the path of a key file or 'env:NAME', not a URL")
    return {name: value for name, value in given.items() if value != ""}


def _split_url(text: str) -> tuple[str, str, str]:
    """Return the authority, the path and the query of a URL."""
    text = text.strip()
    scheme, separator, rest = text.partition("://")
    if not separator or scheme.lower() != "gossip":
        raise InvalidValue(f"URL {text!r} does not begin with 'gossip://'; expected {_FORM}")
    # urlsplit rejects multiple bracketed addresses in an authority, so parse that part by hand.
    authority = re.split("[/?#]", rest, maxsplit=1)[0]
    tail = rest[len(authority) :]
    # Whitespace may only surround the commas, so that "gossip://seed prod" is not taken for two seeds.
    words = "".join(seed.strip() for seed in authority.split(","))
    if any(character <= " " or character == "\x7f" for character in words + tail):
        raise InvalidValue(
            f"URL {text!r} contains a space or control character; percent-encode it, as in %20"
        )
    if "#" in tail:
        raise InvalidValue(f"URL {text!r} has a fragment, which is not supported; write '#' as %23")
    path, _, query = tail.partition("?")
    return authority, path[1:].removesuffix("/"), query


def default_bind(seeds: tuple[str, ...] | None) -> str:
    """Return the most restrictive default bind endpoint that can reach the seeds.

    - Without seeds, or if all are on loopback: loopback.
    - If all seeds are IPv6 addresses: all IPv6 interfaces, as an IPv4 socket could not reach them.
    - Otherwise: all IPv4 interfaces.
    """
    endpoints = [parse_endpoint(seed, default_port=DEFAULT_PORT) for seed in seeds or ()]
    hosts = [host for host, _ in endpoints]
    ipv6 = bool(hosts) and all(":" in host for host in hosts)
    if all(map(is_loopback_name, hosts)):
        return "[::1]:0" if ipv6 else "127.0.0.1:0"
    return "[::]:0" if ipv6 else "0.0.0.0:0"


def is_loopback_name(host: str) -> bool:
    """Return whether a host is written as a loopback address or as localhost."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower().rstrip(".") == "localhost"


def _parse_path(text: str, path: str) -> str:
    if not path:
        return "default"
    if "/" in path:
        raise InvalidValue(f"URL {text!r}: cluster {path!r} contains '/'; percent-encode the slash as %2F")
    name = check_name("cluster", unquote(path, errors="surrogateescape"))
    _refuse_altered_name(name, typed=path)  # a percent-encoded character is deliberate
    return name


def _parse_name(value: Any) -> str:
    """Check a cluster's name. `bytes` are exact, because no template or env file produces them."""
    name = check_name("cluster", value)
    if isinstance(value, str):
        _refuse_altered_name(name, typed=name)
    return name


def _refuse_altered_name(name: str, *, typed: str) -> None:
    # The name is not repaired, because a running cluster may already have it.
    if (fault := fault_in_name(typed)) is None:
        return
    # With the wrong line ends, the rest of an env file becomes part of the name, including its secrets.
    first_line = re.sub(r"(?s)([\r\n]+)[^\r\n].*", r"\1…", name)
    shown = HIDDEN if looks_like_key(name) else shown_cluster(first_line)
    encoded = quote(name, safe="", errors="surrogateescape") if shown == name else "…"
    raise InvalidValue(
        f"cluster name {shown!r} contains {fault}; correct it or, if a running cluster has exactly that "
        f"name, percent-encode it in the URL: gossip:///{encoded}"
    )


def parse_query(query: str) -> dict[str, str]:
    """Return the options in a URL's query. If one is repeated, the last value wins.

    Raises `InvalidValue` if an option would be lost in the value of another, or in a repetition.
    """
    try:
        pairs = parse_qsl(query, keep_blank_values=True, errors="surrogateescape", max_num_fields=MAX_OPTIONS)
    except ValueError:
        raise InvalidValue(f"the URL has more than {MAX_OPTIONS} options") from None
    # The URL of a lock driver may have a query of its own, but no such driver has the option `keys`.
    own = _LOCKS.sub(r"\1", query)
    if "?" in own or re.search("[?;]keys=", query):
        raise InvalidValue(
            "a second '?' or a ';' in the URL hides the options after it; separate options with '&', and "
            "write a '?' in a value as %3F"
        )
    for separator, name, value in re.findall(r"([;,\s])(\w+)=(?=([^&;,]*))", own):
        if purpose_of(name, value) is not None:
            raise InvalidValue(f"the URL option {name!r} follows {separator!r}; separate options with '&'")
    for name in ("keys", "namespace"):
        if len({value for option, value in pairs if option == name}) > 1:
            raise InvalidValue(f"the URL gives {name!r} different values; keep only one")
    return dict(pairs)


_PARSERS: dict[str, Callable[[object], Any]] = {
    "advertise": parse_advertise,
    "preset": parse_preset,
    "join_timeout": lambda value: parse_timeout(value, "'join_timeout'"),
    "start_alone": lambda value: parse_boolean(value, "'start_alone'"),
    "keys": lambda value: value,
    "namespace": _parse_name,
}
OPTIONS = ("bind", *_PARSERS, *CONFIG_FIELDS)
"""The names of all URL options."""
