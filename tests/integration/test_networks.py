"""Realistic networks built from namespaces: NAT, address changes, missing routes and small MTUs.

Without network namespaces, the tests are skipped, or fail when GOSSIPGROUPS_NETWORKS=required.
"""

import json
import subprocess
import sys
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.integration.namespaced_nodes import errors, start, wait_for_convergence
from tests.support.hosts import Host, Lab, members
from tests.support.process import Process, spawned
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

OBSERVATION_PERIOD = 6.0
"""Seconds to watch for false failures: twice the time needed to declare an unreachable node dead."""


@pytest.fixture(params=["without keys", "with keys"])
def keys(request: pytest.FixtureRequest, tmp_path: Path) -> tuple[str, ...]:
    """Command-line options that supply the cluster keys."""
    if request.param == "without keys":
        return ("--keys", "plain")
    path = tmp_path / "keys"
    path.write_text(b64encode(bytes(range(32))).decode() + "\n")
    path.chmod(0o600)
    return ("--keys", str(path))


def assert_no_failures(processes: list[Process]) -> None:
    """Assert that no node is declared dead by the end of the observation period."""
    time.sleep(OBSERVATION_PERIOD)
    assert not any(process.events("NodeFailed") for process in processes), errors(processes)


def redirect(host: Host, published: int) -> None:
    """Redirect a published port to 7946, as container runtimes do."""
    host.nft(
        "add table ip n\n"
        "add chain ip n p { type nat hook prerouting priority -100; }\n"
        f"add rule ip n p udp dport {published} redirect to :7946"
    )


@pytest.mark.parametrize("count", [2, 3])
def test_published_ports(lab: Lab, keys: tuple[str, ...], count: int) -> None:
    hosts = lab.hosts(count, "10.5.0.{}/24")
    processes = []
    for index, host in enumerate(hosts, 1):
        redirect(host, 17946)
        seeds = ("--alone",) if index == 1 else ("--seeds", "10.5.0.1:17946")
        bind = ("--bind", "0.0.0.0:7946", "--advertise", f"10.5.0.{index}:17946")
        processes.append(start(lab, host, f"m{index}", *bind, *seeds, *keys))
        processes[-1].wait_for("OperationDone")
    wait_for_convergence(processes)
    assert_no_failures(processes)


def test_hosts_behind_source_nat(lab: Lab) -> None:
    """Each host receives at one address and sends from another, on the same port."""
    hosts = lab.hosts(3, "10.5.0.{}/24", "10.6.0.{}/24")
    processes = []
    for index, host in enumerate(hosts, 1):
        host.nft(
            "add table ip n\n"
            "add chain ip n p { type nat hook postrouting priority 100; }\n"
            f"add rule ip n p ip daddr 10.5.0.0/24 udp dport 7946 snat to 10.6.0.{index}"
        )
        seeds = ("--alone",) if index == 1 else ("--seeds", "10.5.0.1:7946")
        bind = ("--bind", "0.0.0.0:7946", "--advertise", f"10.5.0.{index}:7946")
        processes.append(start(lab, host, f"m{index}", *bind, *seeds))
        processes[-1].wait_for("OperationDone")
    wait_for_convergence(processes)
    assert_no_failures(processes)


def test_second_network_added_at_runtime(lab: Lab) -> None:
    one, other = lab.hosts(2, "10.1.0.{}/24")
    processes = [start(lab, one, "m1", "--bind", "0.0.0.0:7946", "--alone")]
    processes[0].wait_for("OperationDone")
    processes.append(start(lab, other, "m2", "--bind", "0.0.0.0:7946", "--seeds", "10.1.0.1:7946"))
    wait_for_convergence(processes)
    # Each now sends to the other's old address from its new one.
    switch = lab.switch()
    for index, host in enumerate((one, other), 1):
        lab.plug(switch, host, "eth1", f"10.2.0.{index}/24")
        host.ip(f"route add 10.1.0.{3 - index}/32 dev eth1 src 10.2.0.{index}")
    assert_no_failures(processes)


@pytest.mark.parametrize("version", [4, 6])
def test_path_mtu_black_hole_at_1280_bytes(lab: Lab, version: int) -> None:
    one, left, right, other = (lab.host() for _ in range(4))
    lab.cable(one, "eth0", left, "in")
    lab.cable(left, "out", right, "out", mtu=1280)
    lab.cable(right, "in", other, "eth0")
    network, length, seed = (
        ("fd00:{}::{}", 64, "[fd00:1::2]") if version == 6 else ("10.{}.0.{}", 24, "10.1.0.2")
    )
    for host, interface, net, index in (
        (one, "eth0", 1, 2),
        (left, "in", 1, 1),
        (left, "out", 9, 1),
        (right, "out", 9, 2),
        (right, "in", 2, 1),
        (other, "eth0", 2, 2),
    ):
        host.add_address(interface, f"{network.format(net, index)}/{length}")
    for host, to, via in (
        (one, "default", network.format(1, 1)),
        (other, "default", network.format(2, 1)),
        (left, f"{network.format(2, 0)}/{length}", network.format(9, 2)),
        (right, f"{network.format(1, 0)}/{length}", network.format(9, 1)),
    ):
        host.ip(f"-{version} route add {to} via {via}")
    for router in (left, right):
        router.sysctl("net.ipv6.conf.all.forwarding=1" if version == 6 else "net.ipv4.ip_forward=1")
        router.nft(
            "add table inet f\n"
            "add chain inet f o { type filter hook output priority 0; }\n"
            "add rule inet f o icmp type destination-unreachable drop\n"
            "add rule inet f o icmpv6 type packet-too-big drop"
        )
    groups = [option for number in range(30) for option in ("--group", f"g{number}")]
    bind = "[::]:7946" if version == 6 else "0.0.0.0:7946"
    large_state = ("--alone", *groups, "--capabilities", json.dumps("x" * 380))
    first = start(lab, one, "m1", "--bind", bind, *large_state)
    first.wait_for("OperationDone", group_id="g29")
    second = start(lab, other, "m2", "--bind", bind, "--seeds", f"{seed}:7946")
    wait_for_convergence([first, second])


def test_seed_names_resolve_to_ipv6_only_after_startup(lab: Lab) -> None:
    hosts = lab.hosts(2, "fd00::{}/64")
    for host in hosts:
        host.name_hosts("127.0.0.1 localhost\n")
    options = ("--bind", "0.0.0.0:7946", "--alone", "--seeds", "one,two", "--join-timeout", "20")
    processes = [start(lab, host, f"m{index}", *options) for index, host in enumerate(hosts, 1)]
    time.sleep(1)
    for host in hosts:
        host.name_hosts("127.0.0.1 localhost\nfd00::1 one\nfd00::2 two\n")
    wait_for_convergence(processes)


def test_no_default_route(lab: Lab) -> None:
    one, other = lab.hosts(2, "10.7.0.{}/24")
    first = start(lab, one, "m1", "--bind", "0.0.0.0:7946", "--alone")
    first.wait_for("OperationDone")
    second = start(lab, other, "m2", "--bind", "0.0.0.0:7946", "--seeds", "10.7.0.1:7946")
    wait_for_convergence([first, second])
    assert_no_failures([first, second])


@pytest.mark.parametrize("has_default_route", [True, False])
@pytest.mark.parametrize("bind", [("--bind", "0.0.0.0:7946"), ()], ids=["fixed port", "door"])
def test_seeds_work_with_the_hosts_file_of_debian(lab, has_default_route, bind):
    """It resolves a host's own name to 127.0.1.1. The second seed starts last."""
    seed = (*bind, "--seeds", "seed-1,seed-2", "--cluster", "shop")
    hosts = lab.hosts(2, "10.8.0.{}/24")
    for host, (own, other) in zip(hosts, ((1, 2), (2, 1)), strict=True):
        host.name_hosts(f"127.0.0.1 localhost\n127.0.1.1 seed-{own}\n10.8.0.{other} seed-{other}\n")
        if has_default_route:
            host.ip("route add default via 10.8.0.254")
    worker = ("--seeds", "seed-1", "--cluster", "shop")
    processes = []
    for number, options in enumerate([seed, worker, worker, seed]):
        processes.append(start(lab, hosts[number // 2], f"m{number}", *options))
        processes[-1].wait_for("OperationDone")
        assert processes[-1].events("Started")[0]["address"].startswith(f"10.8.0.{1 + number // 2}:")
    wait_for_convergence(processes)
    assert not any(process.events("NodeSuspected") for process in processes)


def test_bind_to_the_own_name_on_debian_is_reported(lab):
    (host,) = lab.hosts(1, "10.8.0.{}/24")
    host.name_hosts("127.0.1.1 head\n")
    process = start(lab, host, "m", "--bind", "head:7946", "--seeds", "head")
    process.wait_for("OperationDone")
    wait_until(lambda: any("bind to 0.0.0.0 instead" in line for line in process.errors))


def test_service_starts_before_network_is_up(lab: Lab) -> None:
    switch = lab.switch()
    one, other = lab.host(), lab.host()
    lab.plug(switch, one, "eth0")
    lab.plug(switch, other, "eth0", "10.3.0.2/24")
    options = ("--bind", "0.0.0.0:7946", "--seeds", "10.3.0.1:7946,10.3.0.2:7946")
    first = start(lab, one, "m1", *options)
    second = start(lab, other, "m2", *options)
    second.wait_for("OperationDone")
    one.add_address("eth0", "10.3.0.1/24")
    wait_for_convergence([first, second])


@pytest.mark.parametrize("count", [2, 3])
def test_host_address_change_causes_no_failures(lab: Lab, keys: tuple[str, ...], count: int) -> None:
    hosts = lab.hosts(count, "10.4.0.{}/24")
    processes = []
    for index, host in enumerate(hosts, 1):
        host.ip("route add default via 10.4.0.254")
        seeds = ("--alone",) if index == 1 else ("--seeds", "10.4.0.1:7946")
        processes.append(start(lab, host, f"m{index}", "--bind", "0.0.0.0:7946", *seeds, *keys))
        processes[-1].wait_for("OperationDone")
    wait_for_convergence(processes)
    mover = hosts[-1]
    mover.ip("addr flush dev eth0 scope global")
    mover.add_address("eth0", "10.4.0.77/24")
    mover.ip("route replace default via 10.4.0.254")
    time.sleep(OBSERVATION_PERIOD)
    wait_for_convergence(processes)
    for process in processes:
        assert not process.events("NodeFailed", "MemberLeftGroup"), errors(processes)


def test_unreachable_advertised_address_is_reported(lab: Lab, keys: tuple[str, ...]) -> None:
    one, other = lab.hosts(2, "10.5.0.{}/24")
    start(lab, one, "m1", "--bind", "0.0.0.0:7946", "--alone", *keys).wait_for("OperationDone")
    wrong = ("--bind", "0.0.0.0:7946", "--advertise", "10.5.0.2:9", "--seeds", "10.5.0.1:7946", *keys)
    if keys:
        second = start(lab, other, "m2", *wrong)
        wait_until(lambda: any("10.5.0.2:9" in line for line in second.errors), lambda: second.errors)
    else:
        # Events are emitted only once the coordinator is open, so open before the 3 s detection.
        second = start(lab, other, "m2", *wrong, "--join-timeout", "1")
        assert second.wait_for("AddressUnreachable")["address"] == "10.5.0.2:9"


@pytest.mark.parametrize("seed", ["[fd00::1]", "one"])
def test_ipv6_only_seed(lab: Lab, seed: str) -> None:
    one, other = lab.hosts(2, "fd00::{}/64", "10.8.0.{}/24")
    other.name_hosts("127.0.0.1 localhost\nfd00::1 one\n")
    first = start(lab, one, "m1", "--bind", "[::]:7946", "--alone")
    first.wait_for("OperationDone")
    second = start(lab, other, "m2", "--bind", "0.0.0.0:7946", "--seeds", f"{seed}:7946")
    wait_for_convergence([first, second])


MANY_COORDINATORS = """
import sys, trio
from gossipgroups import open_coordinator

async def run(number, started):
    async with open_coordinator(f"w{number}", bind=f"10.1.0.1:{7000 + number}", seeds=["10.1.0.2:7946"]):
        started.append(number)
        await trio.sleep_forever()

async def main():
    started = []
    async with trio.open_nursery() as nursery:
        for number in range(int(sys.argv[1])):
            nursery.start_soon(run, number, started)

trio.run(main)
"""


def test_crash_of_remote_process_with_many_coordinators_is_detected(lab: Lab) -> None:
    """Linux limits ICMP port-unreachable errors per host to a burst of six, then one per second."""
    count = 40
    one, other = lab.hosts(2, "10.1.0.{}/24")
    watcher = lab.start(other, "--member-id", "m", "--bind", "10.1.0.2:7946", "--alone")
    watcher.wait_for("Started")
    command = [*one.within, sys.executable, "-c", MANY_COORDINATORS, str(count)]
    with spawned(*command):
        wait_until(lambda: len(watcher.events("NodeJoined")) == count, watcher)
    # This normally takes two seconds; waiting for one ICMP error per port would take a minute.
    wait_until(lambda: len(watcher.events("NodeFailed")) == count, watcher)


FIRST_ADDRESS = """
import sys
import gossipgroups as gg
from gossipgroups.transport.udp import advertise

advertise.CHECK_INTERVAL = 3600  # so that no periodic check falls within the start, even on a busy machine
loopback, wildcard, seed_host = sys.argv[1:]
url = f"gossip://{loopback}/first?join_timeout=60&bind={wildcard}"
with gg.get_coordinator(f"{url}:7946&advertise={seed_host}:7946", "seed") as seed:
    with gg.get_coordinator(f"{url}:0", "worker") as worker:
        print(worker.node.address.host)
        assert worker.join_group("g", create=True).get()
        assert seed.get_members("g").get() == {"worker"}
"""


@pytest.mark.parametrize(
    ("loopback", "wildcard", "seed_host"),
    [
        ("127.0.0.1", "0.0.0.0", "10.0.0.1"),
        ("[::1]", "[::]", "[fd00::1]"),
        ("127.0.0.1", "0.0.0.0", "127.0.0.1"),
    ],
)
def test_start_through_loopback_returns_with_an_address_that_its_peers_can_use(
    lab, loopback, wildcard, seed_host
):
    """Programs publish that host for their own servers. With only local peers, it stays on loopback."""
    (host,) = lab.hosts(1, "10.0.0.{}/24", "fd00::{}/64")
    command = [*host.within, sys.executable, "-c", FIRST_ADDRESS, loopback, wildcard, seed_host]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.strip() == seed_host.strip("[]")


def test_mdns_discovery_needs_no_seed_addresses(lab: Lab, keys: tuple[str, ...]) -> None:
    one, two, three = lab.hosts(3, "10.0.0.{}/24", "fd00::{}/64")
    options = ("--seeds", "_gossip._udp.local", "--group", "g", *keys)
    processes = [
        lab.start(one, "--member-id", "a", "--bind", "0.0.0.0:0", *options),
        lab.start(two, "--member-id", "b", "--bind", "0.0.0.0:0", *options),
    ]
    wait_until(lambda: all(members(process, "g") == {"a", "b"} for process in processes))
    processes.append(lab.start(three, "--member-id", "c", "--bind", "0.0.0.0:0", *options))
    other = lab.start(three, "--member-id", "d", "--bind", "0.0.0.0:0", "--cluster", "other", *options)
    wait_until(lambda: all(members(process, "g") == {"a", "b", "c"} for process in processes))
    wait_until(lambda: members(other, "g"))
    assert members(other, "g") == {"d"}, "clusters on the same network must stay separate"


def test_brief_firewall_rejection_causes_no_failures(lab: Lab) -> None:
    hosts = lab.hosts(4, "10.5.0.{}/24")
    seeds = ("--bind", "0.0.0.0:7946", "--seeds", "10.5.0.1,10.5.0.2")
    processes = [start(lab, host, f"m{number}", *seeds) for number, host in enumerate(hosts)]
    wait_for_convergence(processes)
    time.sleep(OBSERVATION_PERIOD)  # lets every node receive an ack from every peer
    for host in hosts:
        host.nft("add table inet t\nadd chain inet t in { type filter hook input priority 0; }")
    rule = "add rule inet t in meta l4proto udp reject with icmp type port-unreachable"

    def reject_briefly(host: Host) -> None:
        host.nft(rule)
        time.sleep(0.3)
        host.nft("flush chain inet t in")

    # Concurrently, because on a busy machine the commands for the other hosts would prolong each outage.
    with ThreadPoolExecutor(len(hosts)) as pool:
        for _ in range(3):
            list(pool.map(reject_briefly, hosts))
            time.sleep(2)
    assert not any(process.events("NodeFailed") for process in processes), errors(processes)


def test_lost_machine_behind_a_sidecar_gets_no_grace(lab: Lab) -> None:
    hosts = lab.hosts(2, "10.1.0.{}/24")
    # The backlog of a listener accepts every connection, as a proxy does.
    code = (
        "import socket, sys; proxy = socket.create_server(('', 15001)); print(flush=True); sys.stdin.read()"
    )
    command = [*hosts[0].within, sys.executable, "-c", code]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as proxy:
        proxy.stdout.readline()
        chain = "type nat hook output priority -100; meta l4proto tcp redirect to :15001;"
        hosts[0].nft(f"table ip mesh {{ chain out {{ {chain} }}; }}")
        options = ("--bind", "0.0.0.0:7946", "--seeds", "10.1.0.1", "--set", "busy_timeout=3600")
        processes = [start(lab, host, f"n{index}", *options) for index, host in enumerate(hosts)]
        wait_for_convergence(processes)
        hosts[1].ip("link set eth0 down")
        processes[0].wait_for("MemberLeftGroup", member_id="n1", reason="failed")


CONNECT = """
import socket, sys, trio
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.swim.connections import Attempt
from tests.support.tcp import in_gossip_loop, next_changes

async def connect(process):
    local = process.open(bind="0.0.0.0")
    local.maintain([Attempt(Address(sys.argv[1], 7946), 1)])
    [(_, change)] = await next_changes(local)
    print(change.name)
    local.close()

with socket.create_server(("", 15001)), socket.create_server(("", 7946)):  # the sidecar; a local peer
    in_gossip_loop(connect)
"""


@pytest.mark.parametrize(
    ("peer", "intercepted", "expected"),
    [
        ("10.1.0.1", "dport 9", "OPENED"),
        ("10.1.0.2", "dport 9", "OPENED"),
        ("10.1.0.2", "dport != 7946", "OPENED"),
        ("10.1.0.2", "dport != 9", "PROXIED"),
    ],
    ids=["own address", "neighbouring container", "listener excluded from the mesh", "sidecar"],
)
def test_only_a_proxied_connection_is_followed_by_another(lab: Lab, peer, intercepted, expected) -> None:
    local, remote = lab.hosts(2, "10.1.0.{}/24")
    lab.start(remote, "--bind", "0.0.0.0:7946", "--alone", "--set", "listener_port=7946").wait_for("Started")
    local.nft(
        "table ip mesh { chain out { type nat hook output priority -100; "
        f"ip daddr != 127.0.0.1 tcp dport != 7946 counter; tcp {intercepted} redirect to :15001; }}; }}"
    )

    def run(*command: str) -> str:
        return subprocess.check_output([*local.within, *command], text=True, cwd=Path(__file__).parents[2])

    # The first connection waits for ARP, so only the second completes as quickly as a proxied one.
    changes = [run(sys.executable, "-c", CONNECT, peer).strip() for _ in range(2)]
    assert changes == [expected] * 2
    assert ("packets 0 " in run("nft", "list", "ruleset")) == (expected == "OPENED")
