"""Selection of the advertised address."""

import pytest

from gossipgroups.discovery.names import system_lookup
from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.ids import Address
from gossipgroups.transport.udp.advertise import CHECK_INTERVAL, OwnAddress, first_address, has_address

PORT = 7946
LOOPBACK = Address("127.0.0.1", PORT)
PEERS = [Address(f"10.0.0.{number}", PORT) for number in (1, 2, 3)]
CONTAINER = Address("172.17.0.2", PORT)


class Host:
    """A fake routing table that maps networks to source addresses."""

    def __init__(self, patch: pytest.MonkeyPatch, advertised: str) -> None:
        self.routes: dict[str, str] = {}
        patch.setattr("gossipgroups.transport.udp.advertise.local_host", self._local_host)
        self.address = OwnAddress(Address("0.0.0.0", PORT), Address(advertised, PORT))
        self._now = 0.0

    def check(self, *others: Address, is_unreachable: bool = False) -> str | None:
        self._now += CHECK_INTERVAL
        found = self.address.check(others, is_unreachable=is_unreachable, now=self._now)
        return None if found is None else found.host

    def _local_host(self, target: str) -> str | None:
        if target in self.routes.values():
            return target
        return self.routes.get(target.rpartition(".")[0], self.routes.get("default"))


def test_loopback_is_kept_until_remote_peer_appears(monkeypatch: pytest.MonkeyPatch) -> None:
    host = Host(monkeypatch, "127.0.0.1")
    host.routes = {"default": "10.0.0.9"}
    host.address.on_datagram(LOOPBACK)
    assert host.check(LOOPBACK) is None
    host.address.on_datagram(PEERS[0])
    assert host.check() == "10.0.0.9"


def test_hurry_lifts_the_rate_limit_for_one_check(monkeypatch):
    host = Host(monkeypatch, "127.0.0.1")
    host.routes = {"default": "10.0.0.9"}

    def check(*others):
        return host.address.check(others, is_unreachable=False, now=0.0)

    assert check(LOOPBACK) is None
    assert check(*PEERS) is None
    host.address.hurry()
    assert check(*PEERS) == Address("10.0.0.9", PORT)
    host.routes = {"default": "10.0.0.8"}
    assert check(*PEERS) is None


def test_loopback_is_given_up_for_a_remote_peer_that_cannot_send_to_it(monkeypatch):
    host = Host(monkeypatch, "127.0.0.1")
    host.routes = {"default": "10.0.0.9"}
    assert host.check(LOOPBACK, *PEERS) == "10.0.0.9"


@pytest.mark.parametrize("advertise", [None, "own-name"])
@pytest.mark.parametrize(
    ("routes", "interfaces", "expected"),
    [
        ({"default": "10.0.0.9"}, ["172.17.0.1", "10.0.0.9"], "10.0.0.9"),
        ({}, ["10.0.0.9"], "10.0.0.9"),
        ({}, ["172.17.0.1", "10.0.0.9"], "127.0.0.1"),
    ],
)
async def test_own_name_on_debian_does_not_select_loopback(
    monkeypatch, advertise, routes, interfaces, expected
):
    async def look_up(name):
        return ["127.0.1.1"]

    Host(monkeypatch, "127.0.0.1").routes = routes | {"127.0.1": "127.0.0.1"}
    monkeypatch.setattr("gossipgroups.transport.udp.advertise._interface_hosts", lambda: interfaces)
    seeds = [] if advertise else [Address("127.0.1.1", PORT)]
    assert await first_address(Address("0.0.0.0", PORT), advertise, seeds, look_up) == (expected, PORT)


def test_address_is_kept_while_host_has_it(monkeypatch: pytest.MonkeyPatch) -> None:
    host = Host(monkeypatch, "10.0.0.9")
    host.routes = {"10.0.0": "10.0.0.9"}
    assert host.check(*PEERS) is None
    host.routes["default"] = "192.168.0.9"
    assert host.check(*PEERS) is None, "a second network changes nothing"
    host.routes["10.0.0"] = "10.0.0.77"
    assert host.check(*PEERS) == "10.0.0.77"
    host.routes = {}
    assert host.check(*PEERS) is None, "no alternative address exists"


def test_default_route_wins_tie_with_container_bridge(monkeypatch: pytest.MonkeyPatch) -> None:
    host = Host(monkeypatch, "127.0.0.1")
    host.routes = {"default": "10.0.0.9", "172.17.0": "172.17.0.1"}
    host.address.on_datagram(CONTAINER)
    assert host.check(CONTAINER) == "10.0.0.9"


def test_route_to_most_peers_wins(monkeypatch: pytest.MonkeyPatch) -> None:
    host = Host(monkeypatch, "10.0.0.9")
    host.routes = {"default": "192.168.0.9", "10.0.0": "10.0.0.77"}
    assert host.check(*PEERS) == "10.0.0.77"


def test_unreachable_address_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    host = Host(monkeypatch, "10.0.0.9")
    host.routes = {"default": "192.168.0.9", "10.0.0": "10.0.0.77"}
    host.address.on_datagram(PEERS[0])
    assert host.check(PEERS[0]) == "192.168.0.9", "one peer may be a container"
    assert host.check(PEERS[0]) is None
    assert host.check(PEERS[0], is_unreachable=True) == "10.0.0.77"


def test_has_address_recognises_local_addresses() -> None:
    assert has_address("127.0.0.1")
    assert not has_address("192.0.2.1")


async def look_up(name: str) -> list[str]:
    return {"both": ["2001:db8::3", "10.0.0.3"], "six": ["2001:db8::3"]}.get(name, [])


def at(*hosts: str) -> tuple[Address, ...]:
    return tuple(Address(host, 7946) for host in hosts)


@pytest.mark.parametrize(
    ("bound", "seeds", "routes", "expected"),
    [
        ("0.0.0.0", at("10.0.0.1", "10.1.0.1"), {"10.0.0.1": "10.0.0.9", "10.1.0.1": "10.1.0.9"}, "10.0.0.9"),
        ("0.0.0.0", at("10.0.0.1", "10.1.0.1"), {"10.1.0.1": "10.1.0.9"}, "10.1.0.9"),
        (
            "0.0.0.0",
            at("127.0.0.1", "10.1.0.1"),
            {"127.0.0.1": "127.0.0.1", "10.1.0.1": "10.1.0.9"},
            "10.1.0.9",
        ),
        ("0.0.0.0", at("127.0.0.1"), {"127.0.0.1": "127.0.0.1", "192.0.2.1": "10.1.0.9"}, "127.0.0.1"),
        ("0.0.0.0", at("2001:db8::5"), {"2001:db8::5": "2001:db8::9", "192.0.2.1": "10.1.0.9"}, "10.1.0.9"),
        ("0.0.0.0", (), {"192.0.2.1": "10.1.0.9", "2001:db8::1": "2001:db8::9"}, "10.1.0.9"),
        ("::", (), {"192.0.2.1": "10.1.0.9", "2001:db8::1": "2001:db8::9"}, "2001:db8::9"),
        ("::", (), {"192.0.2.1": "10.1.0.9"}, "::1"),
        ("::", (), {"192.0.2.1": "10.1.0.9", "2001:db8::1": "fe80::9"}, "::1"),
        ("::", at("10.0.0.1"), {"10.0.0.1": "10.0.0.9", "2001:db8::1": "2001:db8::9"}, "2001:db8::9"),
    ],
)
async def test_wildcard_advertises_source_address_for_seed(
    bound: str,
    seeds: tuple[Address, ...],
    routes: dict[str, str],
    expected: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("gossipgroups.transport.udp.advertise.local_host", routes.get)
    assert await first_address(Address(bound, 40000), None, seeds, system_lookup) == Address(expected, 40000)


@pytest.mark.parametrize(("bound", "loopback"), [("0.0.0.0", "127.0.0.1"), ("::", "::1")])
async def test_no_route_falls_back_to_loopback_with_warning(
    bound: str, loopback: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossipgroups.transport.udp.advertise.local_host", lambda target: None)
    assert await first_address(Address(bound, 5), None, at("10.0.0.1"), system_lookup) == Address(loopback, 5)
    assert "advertise=" in caplog.text


async def test_kernel_selects_loopback_for_loopback_seed() -> None:
    bound = Address("0.0.0.0", 40000)
    assert await first_address(bound, None, at("127.0.0.1"), system_lookup) == Address("127.0.0.1", 40000)


async def test_specific_bind_address_is_advertised_unchanged() -> None:
    assert await first_address(LOOPBACK, None, at("10.0.0.1"), system_lookup) == LOOPBACK


@pytest.mark.parametrize(
    ("advertise", "expected"),
    [
        ("198.51.100.7:9", Address("198.51.100.7", 9)),
        ("198.51.100.7", Address("198.51.100.7", PORT)),
        ("198.51.100.7:0", Address("198.51.100.7", PORT)),
        ("[2001:db8::7]", Address("2001:db8::7", PORT)),
        ("both", Address("10.0.0.3", PORT)),
        ("six:1", Address("2001:db8::3", 1)),
    ],
)
async def test_advertise_overrides_bound_address(advertise: str, expected: Address) -> None:
    assert await first_address(LOOPBACK, advertise, at("10.0.0.1"), look_up) == expected


@pytest.mark.parametrize(
    ("advertise", "message"),
    [
        ("nowhere:5", "cannot resolve advertise address 'nowhere:5'"),
        ("0.0.0.0:5", "'0.0.0.0:5': 0.0.0.0 is not a unicast address"),
        ("[ff02::1]:5", "is not a unicast address"),
        ("a:b", "invalid advertise address 'a:b': port must be .*, got 'b'"),
    ],
)
async def test_invalid_advertise_is_rejected(advertise: str, message: str) -> None:
    with pytest.raises(InvalidValue, match=message):
        await first_address(LOOPBACK, advertise, (), look_up)
