"""Parsing, validation and round trips of endpoints and gossip:// URLs."""

import asyncio
import ipaddress
import random
from types import MappingProxyType
from typing import Any
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

import gossipgroups as gg
from gossipgroups.config import PRESETS
from gossipgroups.errors import GossipError, InvalidValue, LimitExceeded
from gossipgroups.protocol.keys import Key
from gossipgroups.settings.url import (
    DEFAULT_PORT,
    MAX_OPTIONS,
    OPTIONS,
    GossipUrl,
    check_seed,
    cluster_hint,
    default_bind,
    format_endpoint,
    is_service,
    parse_endpoint,
    parse_url,
)
from gossipgroups.testing import SimulatedNetwork
from tests.support.urls import format_url

# st.characters() and regex strategies build Unicode tables first, which trips Hypothesis's too_slow health
# check when its cache is cold.
any_character = st.integers(0, 0x10FFFF).map(chr)
unicode_character = any_character.filter(lambda character: not "\ud800" <= character <= "\udfff")
labels = st.text("az09-_", max_size=20).map(lambda label: f"{label}x")
names = st.lists(labels, min_size=1, max_size=3).map(".".join)
numeric = st.ip_addresses().map(lambda ip: str(getattr(ip, "ipv4_mapped", None) or ip))
hosts = st.one_of(names.filter(lambda name: not is_service(name)), numeric)  # service names take no port
endpoints = st.builds(format_endpoint, hosts, st.integers(0, 65535))
seeds = st.builds(format_endpoint, hosts, st.integers(1, 65535))
cluster_names = st.one_of(
    st.text(unicode_character, min_size=1, max_size=60),
    st.binary(min_size=1, max_size=60).map(lambda name: name.decode("utf-8", "surrogateescape")),
)
option_texts = st.text(unicode_character, max_size=10)
known_options = set(OPTIONS)
urls = st.builds(
    GossipUrl,
    seeds=st.none() | st.lists(seeds, min_size=1, max_size=4, unique=True).map(tuple),
    cluster=cluster_names,
    bind=endpoints,
    advertise=st.none() | endpoints,
    preset=st.sampled_from(list(PRESETS)),
    join_timeout=st.floats(min_value=1e-9, max_value=1e18, exclude_min=True),
    start_alone=st.booleans(),
    namespace=st.none() | labels,
    overrides=st.fixed_dictionaries(
        {}, optional={"fanout": st.integers(1, 9), "silent_timeout": st.floats(1e-9, 1e8)}
    ),
    options=st.dictionaries(
        option_texts.filter(lambda key: key not in known_options), option_texts, max_size=3
    ),
)


@pytest.mark.parametrize(
    ("text", "default_port", "expected"),
    [
        ("127.0.0.1:7946", None, ("127.0.0.1", 7946)),
        ("[::1]:7946", None, ("::1", 7946)),
        ("[::1]", 5, ("::1", 5)),
        ("::1", 5, ("::1", 5)),
        ("::1:7946", 5, ("::1:7946", 5)),
        ("[2001:DB8:0::1]:1", None, ("2001:db8::1", 1)),
        ("[::ffff:10.0.0.1]:1", None, ("10.0.0.1", 1)),
        ("localhost", 5, ("localhost", 5)),
        ("localhost:0", 5, ("localhost", 0)),
        ("node_1.workers.svc.:1", None, ("node_1.workers.svc.", 1)),
        ("bücher.example:1", None, ("bücher.example", 1)),
        (" 10.0.0.1:65535\n", None, ("10.0.0.1", 65535)),
        ("10.0.0.1", 0, ("10.0.0.1", 0)),
    ],
)
def test_valid_endpoint_is_parsed(text: str, default_port: int | None, expected: tuple[str, int]) -> None:
    assert parse_endpoint(text, default_port=default_port) == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "missing host"),
        (":7946", "missing host"),
        ("[]:7946", "missing host"),
        ("localhost", "missing port"),
        ("::1", "missing port"),
        ("[::1]", "missing port"),
        ("localhost:", "port must be .*, got ''"),
        ("[::1]:", "port must be .*, got ''"),
        ("localhost:http", "port must be .*, got 'http'"),
        ("localhost:65536", "port must be .*, got '65536'"),
        ("localhost:-1", "port must be .*, got '-1'"),
        ("localhost:+1", r"port must be .*, got '\+1'"),
        ("localhost:0000001", "port must be .*, got '0000001'"),
        ("localhost:٣", "port must be .*, got '٣'"),
        ("[::1", "']'"),
        ("[::1]7946", "']'"),
        ("[127.0.0.1]:1", "not an IPv6 address"),
        ("[localhost]:1", "not an IPv6 address"),
        ("1:2:3", "not an IPv6 address"),
        ("256.0.0.1:1", "not an IPv4 address"),
        ("127.1:1", "not an IPv4 address"),
        ("010.0.0.1:1", "not an IPv4 address"),
        ("[fe80::1%eth0]:1", "scope"),
        ("user@node:1", "neither an IP address nor a host name"),
        ("a b:1", "neither an IP address nor a host name"),
        ("a..b:1", "neither an IP address nor a host name"),
        ("a/b:1", "neither an IP address nor a host name"),
        (f"{'a' * 64}:1", "neither an IP address nor a host name"),
        (f"{'a.' * 127}:1", "neither an IP address nor a host name"),
        ("a\0b:1", "neither an IP address nor a host name"),
    ],
)
def test_endpoint_error_includes_value_and_expected_form(text: str, message: str) -> None:
    with pytest.raises(InvalidValue, match=message) as caught:
        parse_endpoint(text)
    assert repr(text) in str(caught.value)
    assert "'host:port'" in str(caught.value)


@pytest.mark.parametrize("value", [b"127.0.0.1:1", None, 7946, ("127.0.0.1", 1)])
def test_endpoint_must_be_str(value: Any) -> None:
    with pytest.raises(InvalidValue, match="must be a string"):
        parse_endpoint(value)


@given(hosts, st.integers(0, 65535))
def test_endpoint_round_trip(host: str, port: int) -> None:
    assert parse_endpoint(format_endpoint(host, port)) == (host, port)


@given(st.text(any_character, max_size=30) | st.text("[]:.%0123456789afx-", max_size=30))
def test_arbitrary_endpoint_parses_or_is_rejected(text: str) -> None:
    try:
        host, port = parse_endpoint(text, default_port=1)
    except InvalidValue:
        return
    assert 0 <= port <= 65535
    assert parse_endpoint(format_endpoint(host, port)) == (host, port)


def test_seed_cannot_have_port_0() -> None:
    assert check_seed("::1") == f"[::1]:{DEFAULT_PORT}"
    with pytest.raises(InvalidValue, match=r"invalid seed address '127\.0\.0\.1:0': port 0"):
        check_seed("127.0.0.1:0")


def test_bare_url_has_the_defaults() -> None:
    assert parse_url("gossip://") == GossipUrl(
        seeds=None,
        cluster="default",
        bind="127.0.0.1:0",
        advertise=None,
        preset="lan",
        join_timeout=5.0,
        options={},
    )
    assert parse_url("GOSSIP:///") == GossipUrl()
    assert parse_url(" gossip://?\n") == GossipUrl()


def test_full_url() -> None:
    url = parse_url(
        "gossip://127.0.0.1:7946,node-2,[::1],[2001:db8::1]:9/team%2Fblue%20%C3%BC%FF"
        "?bind=0.0.0.0:0&advertise=198.51.100.7&preset=wan&join_timeout=0.5&colour=blue&empty=&flag"
    )
    assert url == GossipUrl(
        seeds=("127.0.0.1:7946", "node-2:7946", "[::1]:7946", "[2001:db8::1]:9"),
        cluster="team/blue ü\udcff",
        bind="0.0.0.0:0",
        advertise="198.51.100.7:0",
        preset="wan",
        join_timeout=0.5,
        options={"colour": "blue", "empty": "", "flag": ""},
    )


def test_last_value_of_repeated_option_wins() -> None:
    url = parse_url("gossip://?preset=nonsense&x=1&preset=wan&x=2")
    assert url.preset == "wan"
    assert url.options == {"x": "2"}


def test_blank_known_option_is_kept_and_ignored() -> None:
    url = parse_url("gossip://10.0.0.1?bind=&preset=&join_timeout=&advertise=")
    assert (url.bind, url.preset, url.join_timeout, url.advertise) == ("0.0.0.0:0", "lan", 5.0, None)
    assert url.options == {"bind": "", "preset": "", "join_timeout": "", "advertise": ""}
    assert parse_url(format_url(url)) == url


def test_bind_without_port_uses_default_port() -> None:
    assert parse_url("gossip://?bind=[::]").bind == f"[::]:{DEFAULT_PORT}"


def test_url_is_frozen_and_hashable() -> None:
    url = parse_url("gossip://?x=1")
    assert hash(url) == hash(parse_url("gossip://?x=1"))
    assert isinstance(url.options, MappingProxyType)


@pytest.mark.parametrize(
    ("seed_list", "bind"),
    [
        (None, "127.0.0.1:0"),
        ((), "127.0.0.1:0"),
        (("127.0.0.1:1", "localhost:2"), "127.0.0.1:0"),
        (("127.0.0.1:1", "[::1]:2"), "127.0.0.1:0"),
        (("[::1]:2",), "[::1]:0"),
        (("127.0.0.1:1", "10.0.0.1:2"), "0.0.0.0:0"),
        (("127.0.0.1:1", "node-2:2"), "0.0.0.0:0"),
        (("[2001:db8::1]:1", "[::1]:2"), "[::]:0"),
        (("[2001:db8::1]:1", "10.0.0.1:2"), "0.0.0.0:0"),
    ],
)
def test_default_bind_is_most_restrictive_for_seeds(seed_list: tuple[str, ...] | None, bind: str) -> None:
    assert default_bind(seed_list) == bind
    assert parse_url(f"gossip://{','.join(seed_list or ())}").bind == bind


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("127.0.0.1:7946", "does not begin with 'gossip://'"),
        ("http://127.0.0.1", "does not begin with 'gossip://'"),
        ("gossip:127.0.0.1", "does not begin with 'gossip://'"),
        ("", "does not begin with 'gossip://'"),
        ("gossip://,/b", "'seeds' is empty"),
        ("gossip://a b", "space or control"),
        ("gossip://a:x", "invalid seed address 'a:x': port must be .*, got 'x'"),
        ("gossip://a:0", "invalid seed address 'a:0': port 0"),
        ("gossip://user:pass@a:1", "'gossip://<hidden>'.* remove any login"),
        ("user:pass@a:1", "'user:<hidden>'"),
        ("gossip://a/b/c", "cluster 'b/c' contains '/'"),
        ("gossip://a/b//", "cluster 'b/' contains '/'"),
        ("gossip://a/b#c", "fragment"),
        ("gossip://a/b c", "space or control"),
        ("gossip://a/b\tc", "space or control"),
        (
            "gossip://?bind=0.0.0.0:99999",
            "invalid bind address '0.0.0.0:99999': port must be .*, got '99999'",
        ),
        ("gossip://?advertise=:1", "invalid advertise address ':1': missing host"),
        ("gossip://?advertise=a:b", "invalid advertise address 'a:b': port must be .*, got 'b'"),
        ("gossip://?preset=moon", "'preset' must be one of local, lan, wan, got 'moon'"),
        ("gossip://?start_alone=maybe", "'start_alone' must be .*, got 'maybe'"),
        ("gossip://?join_timeout=soon", "'join_timeout' must be .*, got 'soon'"),
        ("gossip://?join_timeout=0", "'join_timeout' must be .*, got '0'"),
        ("gossip://?join_timeout=-1", "'join_timeout' must be .*, got '-1'"),
        ("gossip://?join_timeout=1.2.3", r"'join_timeout' must be .*, got '1\.2\.3'"),
        ("gossip://?join_timeout=nan", "'join_timeout' must be .*, got 'nan'"),
        (
            "gossip://?" + "&".join(f"o{i}=1" for i in range(MAX_OPTIONS + 1)),
            f"more than {MAX_OPTIONS} options",
        ),
    ],
)
def test_url_error_includes_invalid_part_and_value(text: str, message: str) -> None:
    with pytest.raises(InvalidValue, match=message):
        parse_url(text)


def test_url_must_be_str() -> None:
    value: Any = b"gossip://"
    with pytest.raises(InvalidValue, match="must be a string"):
        parse_url(value)


def test_cluster_name_limit_counts_bytes() -> None:
    assert parse_url("gossip:///" + "%C3%BC" * 127).cluster == "ü" * 127
    with pytest.raises(LimitExceeded):
        parse_url("gossip:///" + "%C3%BC" * 128)


@given(urls)
def test_url_round_trip(url: GossipUrl) -> None:
    assert parse_url(format_url(url)) == url


@given(st.text("gosip:/?#&=%[],.@0123456789abf +", max_size=60))
def test_arbitrary_url_parses_or_is_rejected(text: str) -> None:
    for candidate in (text, "gossip://" + text):
        try:
            url = parse_url(candidate)
        except GossipError:
            continue
        assert parse_url(format_url(url)) == url
        assert url.join_timeout > 0
        assert all(parse_endpoint(seed)[1] > 0 for seed in url.seeds or ())
        assert url.preset in PRESETS


@given(numeric)
def test_numeric_hosts_are_canonical(host: str) -> None:
    assert parse_endpoint(host, default_port=1)[0] == ipaddress.ip_address(host).compressed


@pytest.mark.parametrize(
    "text",
    [
        "gossip://KEY@h:7946/blue",
        "gossip://user:KEY@h:7946/blue",
        "gossip://h:99999/blue?keys=KEY",
        "gossip://h:7946/blue?key=KEY",
        "gossip://h:7946/blue?Keys=base64:KEY",
        "gossip://h:7946/blue?keys=a&keys=KEY",
        "gossip://h:7946/blue?bind=KEY",
        "gossip://h:7946/blue?keys=k#KEY",
        "other://h/?keys=KEY",
    ],
)
def test_literal_key_in_url_is_rejected_without_being_echoed(text: str) -> None:
    for number in range(100):
        key = Key(number.to_bytes(32, "big") if number < 3 else random.Random(number).randbytes(32)).text
        for written in {key, key.rstrip("="), quote(key, safe=""), quote(key)}:
            with pytest.raises(InvalidValue, match="literal key") as caught:
                parse_url(text.replace("KEY", written))
            assert written not in str(caught.value)
            assert key.rstrip("=") not in str(caught.value)
            assert caught.value.__cause__ is None


def test_values_other_than_keys_are_not_redacted() -> None:
    for text, shown in (
        ("gossip://h:99999/blue", "99999"),
        ("gossip://h:1/c?preset=d670460b4b4aece5915caf5c68d12f560a9fe3e4", "d670460b"),
    ):
        with pytest.raises(InvalidValue, match=shown):
            parse_url(text)


@pytest.mark.parametrize(("option", "cause"), [("preset=lna", "'lna'"), ("lease=5", "get_coordinator")])
@pytest.mark.parametrize("first", ["", "bind=0.0.0.0:7946&"])
def test_at_sign_in_the_path_of_a_key_file_hides_no_error(first, option, cause) -> None:
    with pytest.raises(InvalidValue, match=cause):
        parse_url(f"gossip://a/c?{first}keys=/run/credentials/app@1.service/keys&{option}").check_options()


def test_keys_option_accepts_path_or_environment_variable() -> None:
    url = parse_url("gossip://a:1/c?keys=/etc/cluster.keys")
    assert url.keys == "/etc/cluster.keys"
    assert parse_url(format_url(url)) == url
    assert parse_url("gossip://a:1/c?keys=env:OUR_KEYS").keys == "env:OUR_KEYS"
    for wrong in (
        "",
        "QUFBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQUE=",
        "QUFBQUFBQUFB+UFBQUFBQUFBQUFBQUFBQUFBQUFBQUE",
    ):
        with pytest.raises(InvalidValue, match=r"'keys' must not be empty|literal key") as caught:
            parse_url(f"gossip://a:1/c?keys={wrong}")
        assert len(wrong) < 9 or wrong not in str(caught.value)
    assert parse_url("gossip://a:1/c").keys is None


@pytest.mark.parametrize("separator", [":", " ", ""])
def test_password_is_hidden_if_the_option_locks_lacks_its_equals_sign(separator):
    with pytest.raises(InvalidValue, match="locks") as raised:
        parse_url(f"gossip://seed?locks{separator}mysql://user:hunter2@db/app")
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("option", "advice"),
    [
        ("cluster", "gossip:///shop"),
        ("seed", "gossip://host1,host2"),
        ("seeds", "gossip://host1,host2"),
        ("lease", "argument of get_coordinator"),
        ("member_id", "argument of get_coordinator"),
    ],
)
def test_setting_that_is_no_option_gets_its_place(option: str, advice: str) -> None:
    with pytest.raises(InvalidValue, match=advice):
        parse_url(f"gossip://?{option}=1").check_options()


@pytest.mark.parametrize(
    "rest", ["shop", "shop/prod", "shop:1", "shop,b", "shop.example", "localhost", "[::2]"]
)
def test_only_a_lone_word_is_taken_for_a_cluster_name(rest: str) -> None:
    url = parse_url(f"gossip://{rest}")
    assert bool(cluster_hint(url.seeds or (), url.cluster)) == (rest == "shop")


async def test_failed_start_suggests_the_cluster_name(autojump_clock, caplog) -> None:
    async def program():
        with pytest.raises(gg.SeedsUnreachable, match="write gossip:///shop"):
            async with gg.get_coordinator("gossip://shop"):
                pass
        async with gg.get_coordinator("gossip://shop", on_ready=lambda _: asyncio.sleep(0)):
            await asyncio.sleep(10)

    with SimulatedNetwork(hosts=["a"]) as network:
        await network.run_asyncio("a", program)
    assert "write gossip:///shop" in caplog.text


def test_valid_url_may_resemble_a_login() -> None:
    url = parse_url("gossip://a:1/team@prod?keys=/run/app@1/keys")
    url.check_options()
    assert (url.cluster, url.keys) == ("team@prod", "/run/app@1/keys")
