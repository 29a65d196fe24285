"""Memory of a node's state at its limits: `python -m sims.capacity`."""

from collections.abc import Iterable, Iterator
from itertools import chain

import click

from gossipgroups.config import Config
from gossipgroups.protocol.groups.limits import MAX_GROUPS, MAX_MEMBERS, MAX_NODES, MAX_RECORDS
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import GroupRegister, MembershipRegister, NodeRegister, Register
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from sims.engine import address_of
from sims.measures.cluster import NOTHING
from sims.measures.memory import held_bytes

OWNER = NodeRegister(NodeId(b"\xff" * 8), 0, Status.ALIVE, address_of(0), "owner")
"""The node of all members."""


def _members(count: int, name_bytes: int, capability_bytes: int) -> Iterator[Register]:
    groups = [GroupRegister(f"{index:0{name_bytes}}", 1) for index in range(MAX_RECORDS // MAX_MEMBERS)]
    members = (
        MembershipRegister(
            groups[index % len(groups)].group,
            f"{index:0{name_bytes}}",
            1,
            OWNER.node_id,
            1,
            NOTHING * capability_bytes,
        )
        for index in range(count)
    )
    return chain([OWNER], groups, members)


def _megabytes(registers: Iterable[Register]) -> float:
    state = State(OWNER.node_id, Config.lan().forget_after)
    for register in registers:
        state.merge(register, 0.0)
    state.events.clear()
    state.views.touched.clear()
    return held_bytes(state) / 1e6


@click.command(help=__doc__)
@click.option("--share", type=click.FloatRange(0, 1), default=1.0, help="Fill this fraction of each limit.")
def main(share: float) -> None:
    """Print the size of each full table."""
    nodes, groups, records = (int(share * limit) for limit in (MAX_NODES, MAX_GROUPS, MAX_RECORDS))
    tables: dict[str, Iterable[Register]] = {
        f"{nodes:,} stopped nodes": (
            NodeRegister(NodeId(index.to_bytes(8, "big")), 0, Status.LEFT, address_of(index), f"{index:020}")
            for index in range(1, nodes + 1)
        ),
        f"{groups:,} groups": (GroupRegister(f"{index:020}", 1) for index in range(groups)),
        f"{records:,} members": _members(records, 20, 32),
        "the same, with the longest names and capabilities": _members(records, 255, 512),
    }
    for label, registers in tables.items():
        click.echo(f"{label}: {_megabytes(registers):.0f} MB")


if __name__ == "__main__":
    main()
