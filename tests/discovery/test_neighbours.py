"""mDNS discovery. Tests with real multicast run in network namespaces."""

import subprocess
import sys
import time
from ipaddress import IPv4Interface

import pytest

from gossipgroups.discovery.neighbours import rank_hosts
from tests.support.hosts import members
from tests.support.waiting import LIMIT, wait_until

OPTIONS = ("--seeds", "_gossip._udp.local", "--group", "g")


@pytest.mark.parametrize(
    ("announced", "advertised", "expected"),
    [
        pytest.param("10.8.0.2 10.0.0.2", "10.8.0.2", "10.0.0.2 10.8.0.2", id="vpn"),
        pytest.param("172.17.0.1 172.18.0.1 10.0.0.2", "10.0.0.2", "10.0.0.2", id="docker bridges"),
        pytest.param("172.17.0.1 10.0.0.1", "10.0.0.1", "10.0.0.1", id="same machine"),
        pytest.param("127.0.0.1 10.9.0.2", None, "10.9.0.2", id="older release in another subnet"),
        pytest.param("fd00::2", "fd00::2", "fd00::2", id="ipv6"),
    ],
)
def test_rank_hosts(announced, advertised, expected):
    interfaces = list(map(IPv4Interface, ["127.0.0.1/8", "10.0.0.1/24", "172.17.0.1/16"]))
    assert rank_hosts(announced.split(), advertised, interfaces) == expected.split()


@pytest.mark.long
def test_mdns_discovery_works_with_vpn_default_route(lab):
    nodes = []
    for number, host in enumerate(lab.hosts(2, "10.0.0.{}/24"), 8):
        lab.plug(lab.switch(), host, "vpn", f"10.{number}.0.2/24")
        host.ip(f"route add default via 10.{number}.0.1")
        nodes.append(lab.start(host, "--member-id", host.name, *OPTIONS))
        nodes[-1].wait_for("Started")
    wait_until(lambda: all(len(members(node, "g")) == 2 for node in nodes))


@pytest.mark.long
def test_mdns_discovery_works_when_link_comes_up_late(lab):
    hosts = lab.hosts(2, "10.0.0.{}/24")
    for host in hosts:
        host.nft("add table inet t")
        host.nft("add chain inet t in { type filter hook input priority 0; }")
        host.nft("add rule inet t in iifname eth0 drop")
    nodes = [lab.start(host, "--member-id", host.name, *OPTIONS) for host in hosts]
    for node in nodes:
        node.wait_for("Started")
    time.sleep(15)  # the outage outlasts zeroconf's initial queries
    for host in hosts:
        host.nft("flush ruleset")
    wait_until(lambda: all(len(members(node, "g")) == 2 for node in nodes))


@pytest.mark.long
def test_withdraw_stops_browser_thread(lab):
    program = """if True:
        import threading, trio, zeroconf
        from gossipgroups.discovery.neighbours import Neighbours
        neighbours = Neighbours("_gossip._udp.local", "default")
        trio.run(neighbours.addresses)
        [browser] = [t for t in threading.enumerate() if isinstance(t, zeroconf.ServiceBrowser)]
        trio.run(neighbours.withdraw)
        browser.join(10)
        assert not browser.is_alive()
    """
    subprocess.run([*lab.host().within, sys.executable, "-c", program], check=True, timeout=LIMIT)
