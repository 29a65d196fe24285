"""Synthetic tombstones: dead nodes, deleted groups and old memberships.

Accumulating thousands of tombstones would take hours, so experiments inject them into running coordinators.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address
from random import Random
from typing import Any

import trio

from gossipgroups.api.coordinator import Coordinator
from gossipgroups.protocol.ids import NODE_ID_BYTES, Address, NodeId
from gossipgroups.protocol.registers import (
    GroupRegister,
    MembershipRegister,
    NodeRegister,
    Register,
    encode_capabilities,
)
from gossipgroups.protocol.status import Status

HOUR = 3600.0
NEWEST, OLDEST = 1 * HOUR, 12 * HOUR
"""Range of tombstone ages, chosen so that none expires during an experiment."""
PORTS = range(10_000, 65_536)
"""Ephemeral port range."""
MACHINES = IPv4Address("10.64.0.0")
"""The first IP address assigned to synthetic dead machines."""
JOINED = encode_capabilities(None)


def remember(coordinators: Iterable[Coordinator], gone: Sequence[Register]) -> None:
    """Merge tombstones directly into the state of running coordinators.

    This is the only function that accesses coordinator internals. Call it while the cluster is idle.
    """
    now = trio.current_time()
    for coordinator in coordinators:
        # This is a partial of a method of the node's runner.
        wake_runner: Any = coordinator._handle.queue._wake_runner
        state = wake_runner.args[0].__self__._node.state
        for index, register in enumerate(gone):
            state.merge(register, now, NEWEST + (OLDEST - NEWEST) * index / len(gone))
        # Evict the excess now, as the nodes would have done gradually over several hours.
        while too_many := state.tombstones.expired(now):
            for register in too_many:
                state.forget(register)


def crash_loop(number: int, member: str, host: str, random: Random) -> Iterator[Register]:
    """Yield the tombstones of a crash-looping process that gets a new port on each start."""
    for index in range(number):
        yield _dead(Address(host, PORTS[index % len(PORTS)]), member, random)


def machines(number: int, member: str, host: str, random: Random) -> Iterator[Register]:
    """Yield the tombstones of machines with distinct names and addresses."""
    for index in range(1, number + 1):
        yield _dead(Address(str(MACHINES + index), 7946), f"host-{index}", random)


def groups(number: int, member: str, host: str, random: Random) -> Iterator[Register]:
    """Yield the tombstones of deleted groups."""
    for index in range(number):
        yield GroupRegister(f"job-{index}", 2)


def memberships(number: int, member: str, host: str, random: Random) -> Iterator[Register]:
    """Yield the tombstones of deleted groups that the member belonged to.

    The member left half of the groups first. The rest were deleted while its node was considered dead.
    """
    node = _dead(Address(host, PORTS[0]), member, random)
    yield node
    for index in range(number):
        group = f"job-{index}"
        yield GroupRegister(group, 2)
        if index % 2:
            yield MembershipRegister(group, member, 1, node.node_id, 1, JOINED)
        else:
            yield MembershipRegister(group, member, 2, node.node_id, 1, None)


KINDS: Mapping[str, Callable[[int, str, str, Random], Iterator[Register]]] = {
    "crash-loop": crash_loop,
    "machines": machines,
    "groups": groups,
    "memberships": memberships,
}
"""Tombstone generators by name. Each takes a count, a member id, its host and an RNG."""


def _dead(address: Address, name: str, random: Random) -> NodeRegister:
    return NodeRegister(NodeId(random.randbytes(NODE_ID_BYTES)), 0, Status.DEAD, address, name)
