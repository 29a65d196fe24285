"""Each cause that `gossipgroups check` names, made between hosts: by networks, names, addresses and keys.

With GOSSIPGROUPS_NETWORKS=required these tests fail, and are not skipped, where no hosts can be made.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest

from tests.support.hosts import PROGRAM, Host, Lab
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

SEED = ("--seeds", "10.5.0.1:7946")
BIND = ("--bind", "0.0.0.0:7946")
DROP_ALL = "add table inet t\nadd chain inet t in {{ type filter hook {} priority 0; policy drop; }}"


@pytest.fixture
def keys(tmp_path: Path) -> tuple[str, str]:
    """The paths of two key files."""
    paths = tmp_path / "one", tmp_path / "two"
    for number, path in enumerate(paths, 1):
        path.write_text(b64encode(bytes([number]) * 32).decode())
        path.chmod(0o600)
    return str(paths[0]), str(paths[1])


def check(host: Host, *options: str, level: str = "wrong") -> dict[str, str]:
    """Run the command on a host. Returns what is wrong, or another level, by its cause."""
    command = [*host.within, *PROGRAM, "check", "--json", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    answer: dict[str, Any] = json.loads(done.stdout)
    assert done.returncode == (not answer["ok"]), done.stderr
    return {each["cause"]: each["text"] for each in answer["findings"] if each["level"] == level}


def two_hosts(lab: Lab, *options: str) -> tuple[Host, Host]:
    """Two hosts. On the first runs a seed."""
    one, other = lab.hosts(2, "10.5.0.{}/24", "fd00::{}/64")
    lab.start(one, "--member-id", "one", *BIND, "--alone", *options).wait_for("Started")
    return one, other


def test_nothing_is_wrong(lab: Lab, keys: tuple[str, str]) -> None:
    one, other = two_hosts(lab, "--keys", keys[0])
    assert not check(other, *SEED, *BIND, "--keys", keys[0])
    assert not check(one)


@pytest.mark.parametrize("where", [0, 1])
def test_a_firewall_that_drops_everything(lab: Lab, where: int) -> None:
    hosts = two_hosts(lab)
    hosts[where].nft(DROP_ALL.format("input"))
    assert "firewall" in check(hosts[1], *SEED)
    if where == 0:
        assert "own firewall" in check(hosts[0])["firewall"]


def test_firewalls_that_say_so(lab: Lab) -> None:
    one, other = two_hosts(lab)
    other.nft(DROP_ALL.format("output"))
    assert "own firewall does not let it send" in check(other, *SEED)["firewall"]
    other.nft("delete table inet t")
    one.nft("add table inet t\nadd chain inet t in { type filter hook input priority 0; }")
    one.nft("add rule inet t in meta l4proto udp reject with icmpx type admin-prohibited")
    assert "rejects the datagrams at 10.5.0.1" in check(other, *SEED)["firewall"]


def test_a_wrong_key_a_missing_one_and_one_too_many(lab: Lab, keys: tuple[str, str]) -> None:
    one, other = two_hosts(lab, "--keys", keys[0])
    assert "other keys than" in check(other, *SEED, "--keys", keys[1])["keys"]
    assert "--keys" in check(other, *SEED)["keys"]
    assert "10.5.0.2" in check(one)["keys"], "the seed itself knows who has the wrong key"
    plain = lab.start(one, "--bind", "0.0.0.0:7947", "--alone", "--cluster", "plain")
    plain.wait_for("Started")
    options = ("--seeds", "10.5.0.1:7947", "--cluster", "plain", "--keys", keys[0])
    assert "has no keys" in check(other, *options)["keys"]


@pytest.mark.parametrize("has_keys", [False, True])
def test_a_wrong_cluster_name(lab: Lab, keys: tuple[str, str], has_keys: bool) -> None:
    options = ("--keys", keys[0]) if has_keys else ()
    one, other = two_hosts(lab, *options)
    assert list(check(other, *SEED, "--cluster", "blue", *options)) == ["cluster"]
    assert "10.5.0.2" in check(one, level="note")["cluster"]


@pytest.mark.parametrize("address", ["10.5.0.2:9", "10.5.0.1:7946", "10.5.0.77:7946"])
def test_a_wrong_advertise(lab: Lab, address: str) -> None:
    _, other = two_hosts(lab)
    assert list(check(other, *SEED, *BIND, "--advertise", address)) == ["advertise"]


def test_a_wrong_advertise_of_a_running_node(lab: Lab) -> None:
    _, other = two_hosts(lab)
    lab.start(other, *BIND, *SEED, "--advertise", "10.5.0.2:9").wait_for("Started")
    assert "10.5.0.2:9" in check(other)["advertise"]


def test_a_published_port_is_well(lab: Lab) -> None:
    _, other = two_hosts(lab)
    other.nft(
        "add table ip n\n"
        "add chain ip n p { type nat hook output priority -100; }\n"
        "add rule ip n p udp dport 17946 redirect to :7946"
    )
    assert not check(other, *SEED, *BIND, "--advertise", "10.5.0.2:17946")


@pytest.mark.parametrize("sends_back", [True, False])
def test_a_container_behind_a_translated_address(lab: Lab, sends_back: bool) -> None:
    """Its network is as containers have it. Others do not reach it there."""
    _, other = two_hosts(lab)
    container = lab.host()
    lab.cable(other, "bridge", container, "eth0")
    other.add_address("bridge", "172.17.0.1/16")
    container.add_address("eth0", "172.17.0.2/16")
    container.ip("route add default via 172.17.0.1")
    other.sysctl("net.ipv4.ip_forward=1")
    other.nft(
        "add table ip n\n"
        "add chain ip n o { type nat hook postrouting priority 100; }\n"
        "add chain ip n p { type nat hook prerouting priority -100; }\n"
        "add rule ip n o ip saddr 172.17.0.0/16 masquerade\n"
        f"add rule ip n p {'' if sends_back else 'iifname eth0 '}udp dport 17946 dnat to 172.17.0.2:7946"
    )
    assert "sees this machine at 10.5.0.2" in check(container, *SEED, *BIND)["advertise"]
    assert not check(container, *SEED, *BIND, "--advertise", "10.5.0.2:17946")
    lab.start(container, *BIND, *SEED, "--advertise", "10.5.0.2:17946").wait_for("Started")
    assert not check(container)


def test_a_seed_with_an_ipv6_address_only(lab: Lab) -> None:
    one, other = lab.hosts(2, "10.5.0.{}/24", "fd00::{}/64")
    other.name_hosts("127.0.0.1 localhost\nfd00::1 one\n")
    lab.start(one, "--bind", "[::]:7946", "--alone").wait_for("Started")
    assert not check(other, "--seeds", "one")
    assert "IPv6" in check(other, "--seeds", "one", "--bind", "10.5.0.2:7946")["family"]
    assert "IPv6" in check(other, "--seeds", "one,10.5.0.1")["family"]
    other.ip("-6 addr flush dev eth0")
    assert "IPv6" in check(other, "--seeds", "one")["family"]


def test_a_small_mtu(lab: Lab) -> None:
    _, other = two_hosts(lab)
    other.ip("link set eth0 mtu 1280")
    assert not check(other, *SEED)
    other.ip("link set eth0 mtu 1000")
    found = check(other, *SEED)
    assert list(found) == ["mtu"]
    assert "only 1000" in found["mtu"]


@pytest.mark.parametrize("drops_fragments", [False, True])
def test_a_router_with_a_small_mtu_that_says_nothing(lab: Lab, drops_fragments: bool) -> None:
    one, router, other = lab.host(), lab.host(), lab.host()
    lab.cable(one, "eth0", router, "one")
    lab.cable(router, "other", other, "eth0")
    for host, interface, address in (
        *((one, "eth0", "10.5.0.1/24"), (router, "one", "10.5.0.254/24")),
        *((other, "eth0", "10.6.0.1/24"), (router, "other", "10.6.0.254/24")),
    ):
        host.add_address(interface, address)
    one.ip("route add default via 10.5.0.254")
    other.ip("route add default via 10.6.0.254")
    router.sysctl("net.ipv4.ip_forward=1")
    router.ip("link set one mtu 900")
    router.nft(
        "add table ip f\n"
        "add chain ip f o { type filter hook output priority 0; }\n"
        "add rule ip f o icmp type destination-unreachable drop"
    )
    if drops_fragments:
        one.nft(
            "add table ip f\n"
            "add chain ip f i { type filter hook prerouting priority -450; }\n"
            "add rule ip f i ip frag-off & 0x3fff != 0 drop"
        )
    lab.start(one, *BIND, "--alone").wait_for("Started")
    text = check(other, *SEED)["mtu"]
    assert ("fragments get lost" in text) == drops_fragments


def test_seeds_that_are_not_there(lab: Lab) -> None:
    _, other = two_hosts(lab)
    assert list(check(other, "--seeds", "10.5.0.1:7000")) == ["closed"]
    assert list(check(other, "--seeds", "10.5.0.9")) == ["host"]
    assert list(check(other, "--seeds", "10.9.0.1")) == ["route"]
    assert list(check(other, "--seeds", "nobody.invalid")) == ["name"]


def test_addresses_that_cannot_be_bound(lab: Lab) -> None:
    _, other = two_hosts(lab)
    assert "does not have the address" in check(other, *SEED, "--bind", "10.5.0.9:7946")["bind"]
    assert "only this machine" in check(other, *SEED, "--bind", "127.0.0.1:7946")["bind"]


def test_members_that_are_lost(lab: Lab) -> None:
    one, other = two_hosts(lab)
    member = lab.start(other, "--member-id", "two", *BIND, *SEED)
    member.wait_for("Started")
    group = os.getpgid(member._process.pid)
    os.killpg(group, signal.SIGSTOP)

    def found() -> dict[str, str]:
        return check(one)

    wait_until(lambda: "'two'" in found().get("hangs", ""), found)
    assert "has not answered for" in check(other, *SEED)["hangs"]
    os.killpg(group, signal.SIGCONT)
    wait_until(lambda: not found(), found)


def test_a_seed_of_a_running_node_that_a_firewall_cuts_off(lab: Lab) -> None:
    _, other = two_hosts(lab)
    lab.start(other, "--member-id", "two", *BIND, *SEED).wait_for("Started")
    other.nft("add table inet t\nadd chain inet t in { type filter hook input priority 0; }")
    other.nft("add rule inet t in ip saddr 10.5.0.1 meta l4proto udp drop")
    assert "a firewall drops UDP" in check(other)["hangs"]


def test_two_seeds_that_do_not_reach_each_other(lab: Lab) -> None:
    one, two, other = lab.hosts(3, "10.5.0.{}/24")
    two.nft("add table inet t\nadd chain inet t in { type filter hook input priority 0; }")
    two.nft("add rule inet t in ip saddr 10.5.0.1 drop")
    for host in (one, two):
        lab.start(host, *BIND, "--alone").wait_for("Started")
    assert list(check(other, "--seeds", "10.5.0.1,10.5.0.2")) == ["split"]


def test_a_kernel_that_hardly_reports_closed_ports(lab: Lab) -> None:
    (host,) = lab.hosts(1, "10.5.0.{}/24")
    host.sysctl("net.ipv4.icmp_ratelimit=60000")
    assert "only every 60 s" in check(host, "--cluster", "c", level="note")["icmp"]


@pytest.mark.parametrize(("rule", "share"), [("numgen inc mod 2 0", "50%"), ("quota over 100 bytes", "100%")])
def test_lost_datagrams(lab: Lab, rule: str, share: str) -> None:
    one, other = two_hosts(lab)
    one.nft("add table inet t\nadd chain inet t in { type filter hook input priority 0; }")
    one.nft(f"add rule inet t in meta l4proto udp {rule} drop")
    assert share in check(other, *SEED)["loss"]
