"""Nodes with different limits never converge, but their repair traffic stays rate limited."""

import pytest

from gossipgroups.protocol.groups.limits import LIMITS, Limits
from gossipgroups.protocol.registers import GroupRegister
from tests.protocol.groups.floods import flood
from tests.support.nodes import Wire

pytestmark = pytest.mark.usefixtures("untraced")


@pytest.mark.long
def test_peer_with_higher_limits_causes_bounded_repair_traffic() -> None:
    wire = Wire(3, limits=Limits(groups=20))
    assert wire.run_until(wire.agree, 10)
    wire.limits = LIMITS
    rogue = wire.add(seeds=wire.nodes[:1])
    honest = wire.nodes[:3]
    flood(rogue, [GroupRegister(f"flood-{index}", 1) for index in range(200)], wire)
    wire.run(20)
    assert len(rogue.state.replica.groups) == 200
    assert len({node.state.replica.digest for node in honest}) == 1
    before = sum(node._reconciler.started for node in honest)
    assert all(len(node.state.replica.groups) == 20 for node in honest)
    sent = len(wire.sent)
    wire.run(20)
    assert sum(node._reconciler.started for node in honest) - before <= 3 * 20 * wire.config.repair_rate
    assert all(len(node._rumours) == 0 for node in honest)
    datagrams = [datagram for at, node, datagram, _ in wire.sent[sent:] if node in honest]
    assert len(datagrams) < 20 * 3 * 50, "traffic must be limited to probes, requests and repairs"
