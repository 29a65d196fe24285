"""`gossipgroups check` connects to the ports that members publish."""

import socket
from contextlib import ExitStack

import httpx
import pytest
import trio

from gossipgroups import PLAIN, Key, get_coordinator
from gossipgroups.calling import GroupTransport
from gossipgroups.cli.check import probing
from gossipgroups.cli.check.contacts import Tcp
from gossipgroups.cli.check.findings import Level
from gossipgroups.cli.check.ports import PublishedPort, diagnose_ports
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.status import Status
from tests.cli.checking import check
from tests.support.local_socket import wait_for_local_socket
from tests.support.waiting import LIMIT, address_of, free_port

LOOPBACK = Address("127.0.0.1", 0)
KEY = Key(bytes(32))


@pytest.fixture
def coordinator(own_runtime_directory):
    with get_coordinator("gossip://?bind=127.0.0.1:0", "front") as running:
        wait_for_local_socket(str(address_of(running)))
        running.create_group("agents").get(LIMIT)
        yield running


@pytest.fixture
def udp_port():
    """A reserved number, so that no parallel test listens on it with TCP."""
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind(LOOPBACK._replace(port=free_port()))
        yield sock.getsockname()[1]


def publish(coordinator, member, capabilities):
    coordinator.join_group("agents", capabilities, member_id=member).get(LIMIT)


def call(coordinator, **options):
    with httpx.Client(transport=GroupTransport(coordinator, "agents", **options)) as client:
        client.post("http://agents/")


def test_open_port_gets_a_connection_without_data(coordinator):
    with socket.create_server(LOOPBACK) as listener:
        publish(coordinator, "alpha", {"port": listener.getsockname()[1]})
        for number, capabilities in enumerate([{"port": "http"}, {"port": 70000}, b"port", None]):
            publish(coordinator, f"other {number}", capabilities)
        found = check()
        listener.settimeout(LIMIT)
        with listener.accept()[0] as connection:
            assert connection.recv(1) == b""
    assert "port" not in found["wrong"] + found["note"]
    assert "the published ports of 1 of 1 member(s) accept connections" in found["text"]


@pytest.mark.parametrize("keys", [[], [PLAIN], [KEY, PLAIN], [KEY]], ids=["none", "plain", "both", "key"])
def test_open_ports_are_named_if_their_nodes_require_a_key(keys):
    node = NodeRegister(
        bytes(8), 0, Status.ALIVE, LOOPBACK, "host", key_ids=b"".join(key.packed_id for key in keys)
    )
    ports = [
        PublishedPort("agents", name, node, Address("10.0.0.1", 8000 + number), False, name == "sealed")
        for number, name in enumerate(["sealed", *(f"open {number}" for number in range(20))])
    ]
    findings = diagnose_ports(ports, {port.address: Tcp.ACCEPTED for port in ports})
    notes = [finding.text for finding in findings if finding.level is not Level.GOOD]
    named = [
        port.member for port in ports if any(f"{port.member!r} at {port.address}" in text for text in notes)
    ]
    assert named == ([port.member for port in ports[1:]] if keys == [KEY] else [])


@pytest.mark.parametrize(("mark", "level"), [({}, "wrong"), ({"gossipgroups.open": True}, "note")])
def test_open_port_is_wrong_unless_its_program_has_asked_for_it(coordinator, mark, level):
    with socket.create_server(LOOPBACK) as listener:
        publish(coordinator, "alpha", {"port": listener.getsockname()[1], **mark})
        found = check()
    assert [each for each in ("wrong", "note") if "keys" in found[each]] == [level]


def test_open_port_is_not_wrong_if_it_accepts_no_connection():
    node = NodeRegister(bytes(8), 0, Status.ALIVE, LOOPBACK, "host", key_ids=KEY.packed_id)
    port = PublishedPort("agents", "alpha", node, Address("10.0.0.1", 8000), is_failing=False)
    findings = diagnose_ports([port], {port.address: Tcp.REFUSED})
    assert Level.WRONG not in {finding.level for finding in findings}


def test_no_ports_leaves_the_members_servers_alone(coordinator):
    with socket.create_server(LOOPBACK) as listener:
        publish(coordinator, "alpha", {"port": listener.getsockname()[1]})
        assert not any("published port" in text for text in check("--no-ports")["text"])
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()


def test_open_port_whose_calls_fail_gets_a_note(coordinator):
    with socket.create_server(LOOPBACK) as listener:
        publish(coordinator, "alpha", {"port": listener.getsockname()[1]})
        call(coordinator, transport=httpx.MockTransport(lambda request: httpx.Response(503)))
        found = check()
    assert "port" in found["note"]
    assert any("'alpha'" in text and "although the port accepts" in text for text in found["text"])


def test_closed_port_is_named_but_wrong_only_while_local_calls_to_its_member_fail(coordinator, udp_port):
    def level():
        found = check()
        assert any(f"is refused for 'gamma' at 127.0.0.1:{udp_port}" in text for text in found["text"])
        return [level for level in ("wrong", "note") if "port" in found[level]]

    publish(coordinator, "gamma", {"port": udp_port})
    assert level() == ["note"]
    with pytest.raises(httpx.ConnectError):
        call(coordinator)
    assert level() == ["wrong"]
    call(coordinator, transport=httpx.MockTransport(lambda request: httpx.Response(200)))  # as over QUIC
    assert level() == ["note"]


def test_port_of_a_node_that_does_not_answer_gets_no_connection(udp_port, autojump_clock):
    with socket.create_server(LOOPBACK) as listener:
        node = NodeRegister(bytes(8), 0, Status.ALIVE, LOOPBACK._replace(port=udp_port), "forged")
        ports = [PublishedPort("agents", "forged", node, Address(*listener.getsockname()), is_failing=True)]
        outcomes = trio.run(probing.try_ports, LOOPBACK, ports, "default", None, clock=autojump_clock)
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()
    [finding] = diagnose_ports(ports, outcomes)
    assert finding.level is Level.NOTE
    assert "'forged' were not tested" in finding.text


@pytest.mark.long
@pytest.mark.parametrize(
    ("size", "descriptors", "tested"), [(300, 1024, 300), (300, 256, 300), (5000, 256, 384)]
)
async def test_silent_ports_are_all_named_in_time(size, descriptors, tested, monkeypatch, autojump_clock):
    async def replies(prober, node):
        return True

    async def time_out(bound, address, seconds):
        with ExitStack() as stack:
            connecting.add(address)
            stack.callback(connecting.remove, address)
            assert len(connecting) < descriptors
            await trio.sleep(seconds)
        return Tcp.SILENT

    monkeypatch.setattr(probing, "_replies", replies)
    monkeypatch.setattr(probing, "_connect", time_out)
    monkeypatch.setattr(probing.os, "sysconf", lambda name: descriptors)
    node, connecting = NodeRegister(bytes(8), 0, Status.ALIVE, LOOPBACK._replace(port=1), "host"), set()
    ports = [
        PublishedPort("agents", f"m{port}", node, LOOPBACK._replace(port=port), is_failing=False)
        for port in range(1, size + 1)
    ]
    started = trio.current_time()
    outcomes = await probing.try_ports(LOOPBACK, ports, "default", None)
    assert trio.current_time() - started < probing.PORTS_TIMEOUT + 0.01
    silent, *untested = diagnose_ports(ports, outcomes)
    assert "times out" in silent.text
    assert silent.text.count(" at 127.0.0.1:") == tested
    assert bool(untested) == (tested < size)
