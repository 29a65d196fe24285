"""The per-user sockets of simulated hosts, through which a start finds a node that shares no key with it."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from gossipgroups.protocol.ids import Address
from gossipgroups.transport.local_nodes import LocalNode
from gossipgroups.transport.udp.interface import Datagrams


class SimulatedLocalNodes:
    """See `gossipgroups.transport.local_nodes.LocalNodes`. All programs on a host belong to one user."""

    def __init__(self, host_for: Callable[[Address], str]) -> None:
        self._host_for = host_for
        self._listed: dict[Datagrams, Callable[[], LocalNode]] = {}

    @contextmanager
    def listing(self, datagrams: Datagrams, describe: Callable[[], LocalNode]) -> Iterator[None]:
        """Show the node of this socket to the others on its host."""
        self._listed[datagrams] = describe
        try:
            yield
        finally:
            del self._listed[datagrams]

    def beside(self, bind: Address) -> list[LocalNode]:
        """Return the nodes on the caller's host, except those that have crashed or are paused."""
        host = self._host_for(bind)
        return [
            describe()
            for datagrams, describe in self._listed.items()
            if datagrams.address.host == host and not datagrams.stalled
        ]
