"""Lets a node outlive its coordinator's stop, for as long as one of its jobs still runs.

Peers take a node's leave, or its closed port, for proof that it runs nothing. So a node whose drain ends with
unfinished runs *lingers*: it leaves only its groups, and its handle closes as after any stop. It keeps its
sockets, its directory entry and the claims of those runs, and leaves the cluster when they have ended.
"""

from contextlib import suppress
from errno import EADDRINUSE
from functools import partial

import trio

from gossipgroups.errors import CoordinatorClosed
from gossipgroups.process import log_queue
from gossipgroups.process.logs import logger
from gossipgroups.protocol.groups.rules import Join, Leave, Update
from gossipgroups.protocol.ids import CLAIM_GROUPS, Address
from gossipgroups.runtime.calls import Operation
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.runtime.publisher import Publisher
from gossipgroups.transport.network import Network
from gossipgroups.transport.udp.interface import Datagrams

BIND_INTERVAL = 0.05
"""Seconds between attempts to bind the port of a lingering node."""

_ports: dict[NodeHandle, tuple[Network, int]] = {}
"""The port of each lingering node of this process."""


async def linger(
    handle: NodeHandle, publisher: Publisher, group_leave: Operation, network: Network, port: int
) -> None:
    """End the stop for the application, once peers have seen its members leave or the time is up."""
    _ports[handle] = network, port
    handle.node_ended.call_when_done(partial(_ports.pop, handle))
    has_left = False
    with trio.move_on_after(handle.leave_timeout), suppress(CoordinatorClosed):
        has_left = await group_leave.wait()
    await log_queue.current().flush()
    handle.begin_lingering()
    if publisher.tracer is not None:  # the next coordinator may have the same name
        publisher.tracer.closed(handle.settings.name)
        publisher.tracer = None
    for operation in list(publisher.operations.values()):
        if not _is_claim(operation):
            operation.fail(CoordinatorClosed("the coordinator stopped before this operation converged"))
    handle.report_stop(None, has_left)


def _is_claim(operation: Operation) -> bool:
    command = operation.command
    return isinstance(command, Join | Update | Leave) and command.group in CLAIM_GROUPS


async def bind_when_free(network: Network, address: Address, name: str, deadline: float) -> Datagrams:
    """Bind a socket, and wait until `deadline` if a lingering node has its port. Raises `OSError`."""
    has_warned = False
    while True:
        holder = _holder_of(network, address.port)  # first, because it may end during the attempt
        try:
            return await network.bind(address)
        except OSError as error:
            if error.errno != EADDRINUSE or holder is None:
                raise
            if trio.current_time() >= deadline:
                raise OSError(
                    EADDRINUSE,
                    f"cannot bind UDP {address}: the stopped coordinator {holder!r} keeps that port until "
                    "its jobs have ended; wait for their calls to end first, or raise join_timeout",
                ) from error
        if not has_warned:
            has_warned = True
            logger.warning(
                "coordinator %(coordinator)r is waiting for %(address)s, which the stopped coordinator "
                "%(node)r keeps until its jobs have ended",
                coordinator=name,
                address=address,
                node=holder,
            )
        await trio.sleep(BIND_INTERVAL)


def _holder_of(network: Network, port: int) -> str | None:
    """Return the name of a lingering node that has this port."""
    holders = (handle for handle, place in _ports.copy().items() if place == (network, port))
    return next((handle.settings.name for handle in holders if not handle.is_forked), None)
