"""The work of the quorum rules follows the change, and not the size of the cluster."""

import sys
from random import Random

from hypothesis import given
from hypothesis import strategies as st

from gossipgroups import Config
from gossipgroups.protocol import quorum
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.quorum.hosts import Hosts
from gossipgroups.protocol.registers import MembershipRegister, NodeRegister, make_node_id
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.seal import make_seal


def lines_for_a_replacement(size):
    """Return how many lines of the quorum rules run when one of `size` workers is replaced."""
    random, lines = Random(0), []

    def add_worker(number):
        node_id = make_node_id(random, 60, 7946, is_listener_marked=True)
        address = Address(f"10.1.{number // 256}.{number % 256}", 7946)
        node._merge(register := NodeRegister(node_id, 0, Status.ALIVE, address, f"w{number}"), 0.0)
        node._merge(MembershipRegister("workers", register.name, 1, node_id, 1, b"\xc0"), 0.0)
        return register

    def trace(frame, event, argument):
        if frame.f_globals["__name__"].startswith(quorum.__name__):
            lines.append(event)
            return trace
        return None

    seal = make_seal("cost", None, random.randbytes)
    node = Node(
        name="own",
        address=Address("10.0.0.1", 7946),
        seal=seal,
        config=Config(),
        random=random,
        now=0.0,
        listener_port=7946,
    )
    node.submit(Join("workers", "own", b"\xc0", create=True), 0.0)
    workers = [add_worker(number) for number in range(size)]
    node.set_job_groups(frozenset(["workers"]), 0.0)
    for probe in [probe for worker in workers for probe in node._prober.probes_of(worker.node_id)]:
        node.quorum.witness.on_probe_end(probe, True)
    node.quorum.tick(0.0)

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        node._merge(workers[0].become(Status.LEFT), 0.0)
        node.quorum.tick(0.0)
        add_worker(size)
        node.quorum.tick(0.0)
    finally:
        sys.settrace(previous)
    assert node.quorum.report.tally.voters == size + 1
    return len(lines)


def test_replacement_costs_no_more_in_a_larger_fleet():
    assert 0 < lines_for_a_replacement(500) < 1.1 * lines_for_a_replacement(100)


addresses = st.builds(Address, st.sampled_from("abc"), st.sampled_from([1, 2]))


@given(st.lists(st.tuples(st.integers(0, 5), st.none() | addresses)), st.sets(st.integers(0, 5)))
def test_index_agrees_with_a_scan_of_the_nodes(changes, chosen):
    hosts, nodes = Hosts(), {}
    for node_id, address in changes:
        if address is not None:
            hosts.put(node_id, address)
            nodes[node_id] = address
        elif nodes.pop(node_id, None):
            hosts.remove(node_id)
    names = {address.host for address in nodes.values()}
    others = {address.host for node_id, address in nodes.items() if node_id not in chosen}
    assert ({host for host in "abc" if host in hosts}, len(hosts)) == (names, len(names))
    assert hosts.with_only(chosen & nodes.keys()) == names - others
    for address in [Address(host, port) for host in "abc" for port in (1, 2)]:
        assert set(hosts.nodes_at(address)) == {one for one in nodes if nodes[one] == address}
