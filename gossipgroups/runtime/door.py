"""Holds the cluster's door (`discovery/doors.py`) on this host, unless another process holds it.

The door is a second socket, which the node never advertises. To a newcomer, it is an alias of that node
(`protocol/joining/seeds.py`). Every node with an ephemeral port competes for it.

On a listed host, the door makes the node a seed from its start. Elsewhere the node takes it once it has
joined, because the host may be listed at any time, and a DNS cache can hide that from the node itself.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from math import inf

import trio

from gossipgroups.discovery.doors import door_port
from gossipgroups.discovery.seeds import NamedSeeds
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from gossipgroups.runtime.handle import Settings
from gossipgroups.transport.network import Network
from gossipgroups.transport.udp.advertise import has_address, is_loopback
from gossipgroups.transport.udp.interface import Datagrams

MIN_RETRY = 0.05
"""Seconds between attempts to take the door, however often nodes come and go."""


class Door:
    """One node's claim to the door. `main` is its own socket, and `bind` what that was asked to bind."""

    def __init__(
        self,
        settings: Settings,
        seeds: NamedSeeds,
        network: Network,
        node: Node,
        main: Datagrams,
        bind: Address,
    ) -> None:
        self._seeds = seeds
        self._network = network
        self._node = node
        self._main = main
        self._bind = bind
        self._port = door_port(settings.cluster)
        self._may_hold = bind.port == 0 and settings.advertise is None
        self._doors: Mapping[Address, Address] = {}
        self._own: tuple[Address, ...] = ()
        """Those of `_doors` that are on this host."""
        self._socket: Datagrams | None = None
        self._strangers: set[Address] = set()
        """The senders of this turn's datagrams to the door, unless they are members."""
        self._may_be_free = trio.Event()
        self._last_view = -1, False

    @property
    def is_listed(self) -> bool:
        """Whether the seeds name this host."""
        return bool(self._own)

    @property
    def advice(self) -> str:
        """Why this process cannot be the first, to append to the message of a start that finds no seed."""
        if not (self._may_hold and self._doors) or self._socket is not None:
            return ""
        if self._own:
            return f"; a process that does not answer has UDP port {self._port} here"
        return (
            "; no seed is an address of this machine, so this process cannot be the first. On a listed host "
            "behind NAT, as in a container, set bind and advertise"
        )

    async def open(self) -> None:
        """Take the door if it is free."""
        self.follow_seeds()
        await self._take()

    async def keep(self, receive: Callable[[Door, Datagrams], None]) -> None:
        """Pass on what arrives at the door, and take the door over when its holder has gone."""
        config = self._node.config
        while self._may_hold and self._socket is None:
            await trio.sleep(MIN_RETRY)
            # `on_turn` notices only the exit of a member.
            patience = config.seed_interval if self._node.joined else config.join_retry
            with trio.move_on_after(patience if self._own else inf):
                await self._may_be_free.wait()
            self._may_be_free = trio.Event()
            await self._take()
        with suppress(trio.ClosedResourceError):
            while (socket := self._socket) is not None:
                await socket.readable()
                receive(self, socket)

    def close(self) -> None:
        """Release the door for good. Do so before the leave, upon which the others try to take it."""
        self._may_hold = False
        if self._socket is not None:
            self._socket.close()
            self._socket = None
            self._node.hold_doors(())

    def follow_seeds(self) -> None:
        """Notice that the seeds have begun or ceased to name this host."""
        may_be_early = not (self._own or self._node.joined)  # the machine may have got its address since
        if (doors := self._seeds.doors) == self._doors and not may_be_early:
            return
        known, self._doors = {} if may_be_early else self._doors, doors
        self._node.use_doors(doors)
        own = tuple(
            door for door in sorted(doors) if (door in self._own if door in known else self._is_here(door))
        )
        self._own = own
        if self._socket is None:
            self._may_be_free.set()
        else:
            self._node.hold_doors(own)

    def on_turn(self) -> None:
        """Try again if a node has come or gone, or this one has joined."""
        if self._socket is None and self._doors:
            view = self._node.state.live.version, self._node.joined
            if view != self._last_view:
                self._last_view = view
                self._may_be_free.set()

    @contextmanager
    def answering(self, senders: Iterable[Address]) -> Iterator[None]:
        """Answer these addresses from the door, as a NAT requires, unless they are those of members."""
        state = self._node.state
        self._strangers = set(senders) - {state.replica.nodes[node_id].address for node_id in state.live.ids}
        try:
            yield
        finally:
            self._strangers = set()

    def socket_for(self, address: Address) -> Datagrams | None:
        """Return the door's socket if a datagram to this address must come from it.

        On a listed host, that includes the other doors. Two holders then look for each other with the same
        pair of ports, which a stateful firewall admits. Otherwise one that rejects would make every host look
        empty to the others.
        """
        is_between_doors = bool(self._own) and address in self._doors
        return self._socket if is_between_doors or address in self._strangers else None

    async def _take(self) -> None:
        if self._may_hold and self._doors and (self._own or self._node.joined):
            with suppress(OSError):
                self._socket = await self._network.bind(self._bind._replace(port=self._port))
                self._node.hold_doors(self._own)

    def _is_here(self, door: Address) -> bool:
        bound = self._main.address.host
        if not ip_address(bound).is_unspecified:
            return door.host == bound
        is_same_family = (":" in door.host) == (":" in bound)
        return is_same_family and (is_loopback(door.host) or has_address(door.host))
