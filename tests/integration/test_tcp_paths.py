"""What a real TCP handshake shows about a process: through NAT, through a proxy, and after a fork in C."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import gossipgroups as gg
from tests.integration.namespaced_nodes import check, start, wait_for_convergence
from tests.support.waiting import LIMIT, address_of, wait_until

pytestmark = pytest.mark.long

NODE = ("--bind", "0.0.0.0:7946", "--set", "busy_timeout=3600")
PROXY = "import socket, sys; proxy = socket.create_server(('', 15001)); print(flush=True); sys.stdin.read()"
"""The backlog of a listener accepts every connection, as a proxy does."""


def test_process_that_is_killed_behind_a_proxy_gets_no_grace(lab):
    observer, target = hosts = lab.hosts(2, "10.1.0.{}/24")
    command = [*target.within, sys.executable, "-c", PROXY]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as proxy:
        proxy.stdout.readline()
        # Without ICMP, only the handshake distinguishes the dead process from a busy one.
        target.nft(
            "table ip mesh { chain in { type nat hook prerouting priority -100; "
            "meta l4proto tcp redirect to :15001; }; "
            "chain out { type filter hook output priority 0; meta l4proto icmp drop; }; }"
        )
        processes = [
            start(lab, host, f"n{index}", *NODE, "--seeds", "10.1.0.1") for index, host in enumerate(hosts)
        ]
        wait_for_convergence(processes)
        assert "ends at a proxy" in check(observer, level="note")["tcp"]
        processes[1].kill()
        processes[0].wait_for("MemberLeftGroup", member_id="n1", reason="failed")


def test_nat_and_mss_clamping_are_not_mistaken_for_a_proxy(lab):
    client, router = lab.hosts(2, "10.1.0.{}/24")
    container = lab.host()
    lab.cable(router, "bridge", container, "eth0")
    router.add_address("bridge", "172.17.0.1/16")
    container.add_address("eth0", "172.17.0.2/16")
    router.sysctl("net.ipv4.ip_forward=1")
    router.nft(
        "table ip n { chain in { type nat hook prerouting priority -100; iifname eth0 dnat to 172.17.0.2; }; "
        "chain out { type nat hook postrouting priority 100; masquerade fully-random; }; "
        "chain clamp { type filter hook forward priority 0; "
        "tcp flags & syn == syn tcp option maxseg size set 1300; }; }"
    )
    lab.start(container, *NODE, "--alone", "--advertise", "10.1.0.2:7946").wait_for("Started")
    assert "tcp" in check(client, "--seeds", "10.1.0.2", level="ok")


def test_container_that_publishes_one_port_for_both_protocols_is_reached_over_tcp(lab):
    client, machine = lab.hosts(2, "10.1.0.{}/24")
    container = lab.host()
    lab.cable(machine, "bridge", container, "eth0")
    machine.add_address("bridge", "172.17.0.1/16")
    container.add_address("eth0", "172.17.0.2/16")
    machine.sysctl("net.ipv4.ip_forward=1")
    machine.nft(
        "table ip n { chain in { type nat hook prerouting priority -100; "
        "meta l4proto { tcp, udp } th dport 17946 dnat to 172.17.0.2:7946; }; "
        "chain out { type nat hook postrouting priority 100; masquerade; }; }"
    )
    options = ("--bind", "0.0.0.0:7946", "--advertise", "10.1.0.2:17946", "--alone")
    lab.start(container, *options).wait_for("Started")
    assert "tcp" in check(client, "--seeds", "10.1.0.2:17946", level="ok")


FORKS_IN_C = """
import ctypes, os, sys, gossipgroups as gg
member = gg.get_coordinator(sys.argv[1], "member")
member.start()
member.join_group("workers").get()
sys.stdin.readline()
libc = ctypes.PyDLL(None)  # keeps the GIL, so that the child can continue
if (child := libc.fork()) == 0:
    libc.sleep(600)
    libc._exit(0)
print(child, flush=True)
os.kill(os.getpid(), 9)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="calls the C library")
def test_parent_that_is_killed_after_a_fork_in_c_is_busy_until_the_child_exits():
    """No Python hook runs in the child, which keeps the sockets open. docs/troubleshooting.md says so."""
    with gg.get_coordinator("gossip:///forks?bind=127.0.0.1:0", "observer") as observer:
        observer.create_group("workers").get(LIMIT)
        url = f"gossip://{address_of(observer)}/forks?busy_timeout=3600"
        command = [sys.executable, "-c", FORKS_IN_C, url]

        def states():
            return {node.busy for node in observer.nodes() if node.name == "member" and node.status.live}

        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(command, cwd=Path(__file__).parents[2], **pipes) as parent:
            wait_until(lambda: observer.get_members("workers").get(LIMIT), "the join")
            parent.stdin.close()
            child = int(parent.stdout.readline())
            try:
                parent.wait(LIMIT)
                wait_until(lambda: states() == {True}, "the busy report")
            finally:
                os.kill(child, signal.SIGKILL)
        wait_until(lambda: not states(), "the death")
