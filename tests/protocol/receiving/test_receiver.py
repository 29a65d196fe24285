"""The conditions under which the receiver passes a section on."""

import pytest

from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import SLOW, Busy, BusyReport
from tests.support.nodes import Wire, a_node, an_address, an_id, meet, sealed

SUSPECT, SENDER = 80, 81


@pytest.mark.parametrize("status", [Status.ALIVE, Status.DEAD, Status.LEFT, None], ids=str)
def test_busy_report_counts_only_from_a_live_sender(status):
    (node,) = Wire(1).nodes
    node._merge(a_node(SUSPECT, status=Status.SUSPECT), 0.0)
    if status is not None:
        node._merge(a_node(SENDER, status=status), 0.0)
    meet(node, SENDER)
    datagram = sealed(SENDER, node.node_id, Busy([BusyReport(an_id(SUSPECT), 0, SLOW)]))
    assert node.receive(datagram, an_address(SENDER), 0.0) is None
    assert node._detector.suspicions[an_id(SUSPECT)].is_slow == (status is Status.ALIVE)
