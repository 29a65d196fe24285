"""Reproduces each fault that `gossipgroups check` diagnoses, using network namespaces as hosts.

CI runs one case of each diagnosis that depends on the kernel. tests/cli has cheaper tests of the others.

If namespaces are unavailable, these tests are skipped, or fail with GOSSIPGROUPS_NETWORKS=required.
"""

import os
import signal
import subprocess
import sys
from base64 import b64encode
from pathlib import Path

import pytest

from tests.integration.namespaced_nodes import check, wait_for_convergence
from tests.support.hosts import PROGRAM, Host, Lab
from tests.support.local_socket import wait_for_local_socket
from tests.support.process import Process, spawned
from tests.support.waiting import wait_until
from tests.tiers import defer

SEED = ("--seeds", "10.5.0.1:7946")
BIND = ("--bind", "0.0.0.0:7946")
DROP_ALL = "add table inet t\nadd chain inet t in {{ type filter hook {} priority 0; policy drop; }}"


@pytest.fixture
def keys(tmp_path: Path) -> tuple[str, str]:
    """Create two key files and return their paths."""
    paths = tmp_path / "one", tmp_path / "two"
    for number, path in enumerate(paths, 1):
        path.write_text(b64encode(bytes([number]) * 32).decode())
        path.chmod(0o600)
    return str(paths[0]), str(paths[1])


def start(lab: Lab, host: Host, *options: str) -> Process:
    """Start a node, and wait until `check` can find it."""
    process = lab.start(host, *options)
    wait_for_local_socket(process.wait_for("Started")["address"])
    return process


def two_hosts(lab: Lab, *options: str) -> tuple[Host, Host]:
    """Create two hosts and start a seed on the first."""
    one, other = lab.hosts(2, "10.5.0.{}/24", "fd00::{}/64")
    start(lab, one, "--member-id", "one", *BIND, "--alone", *options)
    return one, other


@pytest.mark.extended
def test_healthy_cluster_passes(lab: Lab, keys: tuple[str, str]) -> None:
    one, other = two_hosts(lab, "--keys", keys[0])
    assert not check(other, *SEED, *BIND, "--keys", keys[0])
    assert not check(one, "--keys", keys[0])


@pytest.mark.parametrize("where", defer([0, 1], to="extended", keep=[0]))
def test_dropping_firewall_is_detected(lab: Lab, where: int) -> None:
    hosts = two_hosts(lab)
    hosts[where].nft(DROP_ALL.format("input"))
    assert "firewall" in check(hosts[1], *SEED)
    if where == 0:
        assert "local firewall" in check(hosts[0])["firewall"]


AGENTS = """
import signal, socket, gossipgroups

listener = socket.create_server(("", 20000))
with gossipgroups.get_coordinator("gossip://10.5.0.1:7946", "host") as coordinator:
    joins = [
        coordinator.join_group(
            "agents", {"port": 20000 + number, "gossipgroups.open": True}, create=True, member_id=f"m{number}"
        )
        for number in range(303)
    ]
    for join in joins:
        join.get()
    open("joined", "w").close()
    signal.pause()
"""


@pytest.mark.extended
def test_each_of_300_members_behind_a_firewall_is_named(lab, tmp_path):
    one, other = two_hosts(lab)
    one.nft("add table inet t\nadd chain inet t in { type filter hook input priority 0; }")
    one.nft("add rule inet t in tcp dport 20002 reject with icmpx type admin-prohibited")
    one.nft("add rule inet t in tcp dport 20003-20302 drop")
    with spawned(*one.within, sys.executable, "-c", AGENTS, cwd=tmp_path):
        wait_until((tmp_path / "joined").exists)
        report = subprocess.check_output([*other.within, *PROGRAM, "check", *SEED], text=True)
    assert "the published ports of 1 of 303 member(s) accept connections" in report
    assert "is refused for 'm1' at 10.5.0.1:20001." in report
    assert "is rejected for 'm2' at 10.5.0.1:20002." in report
    [silent] = [line for line in report.splitlines() if "published port times out" in line]
    assert silent.count(" at 10.5.0.1:") == 300


def test_rejecting_firewall_is_located(lab: Lab) -> None:
    one, other = two_hosts(lab)
    other.nft(DROP_ALL.format("output"))
    assert "local firewall blocks sending" in check(other, *SEED)["firewall"]
    other.nft("delete table inet t")
    one.nft("add table inet t\nadd chain inet t in { type filter hook input priority 0; }")
    one.nft("add rule inet t in meta l4proto udp reject with icmpx type admin-prohibited")
    assert "rejects the datagrams at 10.5.0.1" in check(other, *SEED)["firewall"]


@pytest.mark.extended
def test_wrong_missing_and_unexpected_keys_are_detected(lab: Lab, keys: tuple[str, str], monkeypatch) -> None:
    one, other = two_hosts(lab, "--keys", keys[0])
    assert "lacks the key(s)" in check(other, *SEED, "--keys", keys[1])["keys"]
    assert "--keys" in check(other, *SEED, "--keys", "plain")["keys"]
    monkeypatch.delenv("GOSSIPGROUPS_KEYS")
    assert "without a key" in check(other, *SEED)["keys"]
    assert "10.5.0.2" in check(one)["keys"], "the seed should identify the sender with the wrong key"
    start(lab, one, "--bind", "0.0.0.0:7947", "--alone", "--cluster", "plain", "--keys", "plain")
    options = ("--seeds", "10.5.0.1:7947", "--cluster", "plain", "--keys", keys[0])
    assert "has no keys" in check(other, *options)["keys"]


@pytest.mark.extended
@pytest.mark.parametrize("has_keys", [False, True])
def test_wrong_cluster_name_is_detected(lab: Lab, keys: tuple[str, str], has_keys: bool, monkeypatch) -> None:
    options = ("--keys", keys[0] if has_keys else "plain")
    monkeypatch.delenv("GOSSIPGROUPS_KEYS")
    one, other = two_hosts(lab, *options)
    assert list(check(other, *SEED, "--cluster", "blue", *options)) == ["cluster"]
    assert "10.5.0.2" in check(one, level="note")["cluster"]


@pytest.mark.extended
@pytest.mark.parametrize("address", ["10.5.0.2:9", "10.5.0.1:7946", "10.5.0.77:7946"])
def test_wrong_advertise_option_is_detected(lab: Lab, address: str) -> None:
    _, other = two_hosts(lab)
    assert list(check(other, *SEED, *BIND, "--advertise", address)) == ["advertise"]


@pytest.mark.extended
def test_running_node_with_wrong_advertised_address_is_detected(lab: Lab, monkeypatch) -> None:
    monkeypatch.setenv("GOSSIPGROUPS_KEYS", "plain")  # with a key, such a node fails to start
    _, other = two_hosts(lab)
    start(lab, other, *BIND, *SEED, "--advertise", "10.5.0.2:9")
    assert "10.5.0.2:9" in check(other)["advertise"]


@pytest.mark.extended
def test_forwarded_port_passes(lab: Lab) -> None:
    _, other = two_hosts(lab)
    other.nft(
        "add table ip n\n"
        "add chain ip n p { type nat hook output priority -100; }\n"
        "add rule ip n p udp dport 17946 redirect to :7946"
    )
    assert not check(other, *SEED, *BIND, "--advertise", "10.5.0.2:17946")


@pytest.mark.extended
@pytest.mark.parametrize("hairpin", [True, False])
def test_container_behind_nat_requires_advertise(lab: Lab, hairpin: bool) -> None:
    """The container is on a Docker-style bridge network, which other hosts cannot reach."""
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
        f"add rule ip n p {'' if hairpin else 'iifname eth0 '}udp dport 17946 dnat to 172.17.0.2:7946"
    )
    assert "sees this machine at 10.5.0.2" in check(container, *SEED, *BIND)["advertise"]
    assert not check(container, *SEED, *BIND, "--advertise", "10.5.0.2:17946")
    start(lab, container, *BIND, *SEED, "--advertise", "10.5.0.2:17946")
    assert not check(container)


def test_ipv6_only_seed_requires_ipv6_connectivity(lab: Lab) -> None:
    one, other = lab.hosts(2, "10.5.0.{}/24", "fd00::{}/64")
    other.name_hosts("127.0.0.1 localhost\nfd00::1 one\n")
    start(lab, one, "--bind", "[::]:7946", "--alone")
    assert not check(other, "--seeds", "one")
    assert "IPv6" in check(other, "--seeds", "one", "--bind", "10.5.0.2:7946")["family"]
    assert "IPv6" in check(other, "--seeds", "one,10.5.0.1")["family"]
    other.ip("-6 addr flush dev eth0")
    assert "IPv6" in check(other, "--seeds", "one")["family"]


def test_small_local_mtu_is_detected(lab: Lab) -> None:
    _, other = two_hosts(lab)
    other.ip("link set eth0 mtu 1280")
    assert not check(other, *SEED)
    other.ip("link set eth0 mtu 1000")
    found = check(other, *SEED)
    assert list(found) == ["mtu"]
    assert "only 1000" in found["mtu"]


@pytest.mark.parametrize("drops_fragments", defer([False, True], to="extended", keep=[False]))
def test_path_mtu_black_hole_is_detected(lab: Lab, drops_fragments: bool) -> None:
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
    start(lab, one, *BIND, "--alone")
    text = check(other, *SEED)["mtu"]
    assert ("fragments are lost" in text) == drops_fragments


def test_unreachable_seeds_are_classified_by_cause(lab: Lab) -> None:
    _, other = two_hosts(lab)
    assert list(check(other, "--seeds", "10.5.0.1:7000")) == ["closed"]
    assert list(check(other, "--seeds", "10.5.0.9")) == ["host"]
    assert list(check(other, "--seeds", "10.9.0.1")) == ["route"]
    assert list(check(other, "--seeds", "nobody.invalid")) == ["name"]


def test_unusable_bind_addresses_are_detected(lab: Lab) -> None:
    _, other = two_hosts(lab)
    assert "does not have the address" in check(other, *SEED, "--bind", "10.5.0.9:7946")["bind"]
    assert "only this machine" in check(other, *SEED, "--bind", "127.0.0.1:7946")["bind"]


@pytest.mark.extended
def test_stopped_member_is_reported_until_it_resumes(lab: Lab) -> None:
    one, other = two_hosts(lab)
    member = start(lab, other, "--member-id", "two", *BIND, *SEED)
    group = os.getpgid(member.popen.pid)
    os.killpg(group, signal.SIGSTOP)

    def found() -> dict[str, str]:
        return check(one)

    wait_until(lambda: "'two'" in found().get("hangs", ""), found)
    assert "did not respond within" in check(other, *SEED)["hangs"]
    os.killpg(group, signal.SIGCONT)
    wait_until(lambda: not found(), found)


@pytest.mark.extended
def test_killed_member_is_reported_as_exited_although_its_host_sends_no_icmp(lab, keys):
    """Linux limits the rate of those reports, so a host with several killed processes omits most."""
    one, other = lab.hosts(2, "10.5.0.{}/24")
    options = ("--seeds", "10.5.0.1,10.5.0.2", "--keys", keys[0])
    members = [start(lab, host, "--group", "g", *options) for host in (one, other)]
    wait_for_convergence(members)
    other.nft("add table inet t\nadd chain inet t out { type filter hook output priority 0; }")
    other.nft("add rule inet t out icmp type destination-unreachable drop")
    os.killpg(os.getpgid(members[1].popen.pid), signal.SIGKILL)
    members[0].wait_for("NodeFailed")
    assert "exited: its port is closed" in check(one, *options, level="note")["closed"]
    wrong = check(one, *options)
    assert "keys" not in wrong
    assert wrong["hangs"].startswith("seed 10.5.0.2")


@pytest.mark.extended
def test_firewall_between_running_node_and_seed_is_detected(lab: Lab) -> None:
    _, other = two_hosts(lab)
    start(lab, other, "--member-id", "two", *BIND, *SEED)
    other.nft("add table inet t\nadd chain inet t in { type filter hook input priority 0; }")
    other.nft("add rule inet t in ip saddr 10.5.0.1 meta l4proto udp drop")
    assert "a firewall drops UDP" in check(other)["hangs"]


@pytest.mark.parametrize(
    "dropped", defer(["inbound", "outbound", "inbound outbound"], to="extended", keep=["inbound"])
)
def test_host_that_is_cut_off_is_named_first_although_its_own_nodes_reply(lab, dropped):
    hosts = lab.hosts(3, "10.5.0.{}/24")
    here, quick = hosts[2], ("--set", "busy_timeout=3")
    start(lab, hosts[0], *BIND, "--alone", *quick)
    start(lab, hosts[1], *BIND, *SEED, *quick)
    start(lab, here, "--bind", "0.0.0.0:7947", *SEED, *quick)
    node = start(lab, here, *BIND, "--seeds", "10.5.0.1,10.5.0.3:7947", *quick)
    rules = {"inbound": ("input", "iifname"), "outbound": ("output", "oifname")}
    for hook, interface in map(rules.get, dropped.split()):
        here.nft(
            f"add table inet t\nadd chain inet t {hook} {{ type filter hook {hook} priority 0; }}\n"
            f"add rule inet t {hook} {interface} eth0 meta l4proto udp drop"
        )
    wait_until(lambda: sum(line["event"] == "NodeFailed" for line in node.records()) >= 2)
    (cause, text), *others = check(here, *BIND).items()
    assert cause == "isolated"
    assert text.startswith("this host gets no reply from the nodes on 2 other hosts")
    assert others, "scripts may rely on the findings about each peer"
    if dropped == "inbound outbound":
        assert "isolated" not in check(hosts[1])


@pytest.mark.extended
def test_partition_between_seeds_is_detected(lab: Lab) -> None:
    one, two, other = lab.hosts(3, "10.5.0.{}/24")
    two.nft("add table inet t\nadd chain inet t in { type filter hook input priority 0; }")
    two.nft("add rule inet t in ip saddr 10.5.0.1 drop")
    for host in (one, two):
        start(lab, host, *BIND, "--alone")
    assert list(check(other, "--seeds", "10.5.0.1,10.5.0.2")) == ["split"]


def test_strict_icmp_rate_limit_is_noted(lab: Lab) -> None:
    (host,) = lab.hosts(1, "10.5.0.{}/24")
    host.sysctl("net.ipv4.icmp_ratelimit=60000")
    assert "only every 60 s" in check(host, "--cluster", "c", level="note")["icmp"]


@pytest.mark.parametrize(
    ("rule", "loss"),
    [("numgen inc mod 2 0", "50%"), pytest.param("quota over 100 bytes", "100%", marks=pytest.mark.extended)],
)
def test_packet_loss_is_measured(lab: Lab, rule: str, loss: str) -> None:
    one, other = two_hosts(lab)
    one.nft("add table inet t\nadd chain inet t in { type filter hook input priority 0; }")
    one.nft(f"add rule inet t in udp dport 7946 {rule} drop")  # the probes of the door would use up the quota
    assert loss in check(other, *SEED)["loss"]


@pytest.mark.extended
def test_peer_that_only_udp_reaches_is_named(lab: Lab) -> None:
    """The check runs on the only seed. Every node binds a second address, which alone the peer admits."""
    seed, peer = lab.hosts(2, "10.5.0.{}/24", "10.5.0.1{}/24")
    peer.nft(DROP_ALL.format("input") + "\nadd rule inet t in ip saddr 10.5.0.11 accept")
    start(lab, seed, "--bind", "10.5.0.11:7946", "--alone")
    options = ("--bind", "10.5.0.12:7946", "--seeds", "10.5.0.11", "--set", "listener_port=7000")
    start(lab, peer, "--member-id", "peer", *options)
    assert "the 1 process(es)" in check(seed, "--seeds", "10.5.0.12", level="ok")["tcp"]
    peer.nft("insert rule inet t in meta l4proto tcp drop")
    note = check(seed, level="note")["tcp"]
    assert "'peer (TCP 10.5.0.12:7000)', but TCP from this machine times out" in note
