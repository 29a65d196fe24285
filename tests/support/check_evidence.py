"""The evidence from which `gossipgroups check` diagnoses a running node."""

from typing import Any

from gossipgroups.cli.check.running import NodeReport
from gossipgroups.protocol.ids import Address, NodeId

HERE, SEED, IPV6 = Address("192.0.2.1", 7946), Address("192.0.2.2", 7946), Address("2001:db8::1", 7946)
ME, OTHER = NodeId(b"\xa1" * 8), NodeId(b"\xb2" * 8)
HEALTHY: dict[str, Any] = {
    "phase": "running",
    "bind": "0.0.0.0:7946",
    "reachable": True,
    "stalls": 3,
    "unsent": 0,
    "late": 0,
    "over_limit": {},
    "dropped": [],
}


def row(node_id: NodeId, **values: Any) -> dict[str, Any]:
    return {
        "node_id": node_id.hex(),
        "name": "m",
        "address": str(SEED),
        "status": "alive",
        "live": True,
        "key_ids": [],
        "status_seconds": 60.0,
        "round_trip_seconds": 0.001,
        **values,
    }


def running(*rows: dict[str, Any], **state: Any) -> NodeReport:
    return NodeReport(
        name="n",
        node_id=ME.hex(),
        address=str(HERE),
        state=HEALTHY | state,
        nodes=[row(ME, address=str(HERE)), *rows],
        seconds=100.0,
    )
