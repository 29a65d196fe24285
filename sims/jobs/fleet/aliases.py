"""Second addresses that lead to a machine, although its node advertises only the first."""

from gossipgroups.protocol.ids import Address
from gossipgroups.testing.translation import FIRST_EPHEMERAL_PORT, Translation

ALIAS_KINDS = {
    "address": "the machine has a second address, and replies from its first",
    "proxy": "a proxy forwards the port, so each side sees the proxy instead of the other",
}


class Aliases(Translation):
    """Replaces a simulated network's NAT. Traffic between the first addresses is not translated."""

    def __init__(self, kind: str, port: int) -> None:
        super().__init__()
        self._kind, self._port = kind, port
        self._machines: dict[str, str] = {}
        """The first address behind each alias."""
        self._relays: dict[tuple[str, Address], Address] = {}
        """The address from which a proxy forwards, by its alias and the client."""
        self._clients: dict[Address, Address] = {}
        """The client behind each of those addresses."""

    def __bool__(self) -> bool:
        return True

    def make_alias(self, machine: str) -> str:
        """Return the alias of a machine at 10.0.x.y, which is 10.1.x.y."""
        alias = machine.replace("10.0.", "10.1.", 1)
        self._machines[alias] = machine
        return alias

    def source(self, source: Address, target: Address, now: float) -> Address:
        if target in self._clients:
            return Address(target.host, self._port)
        if self._kind != "proxy" or target.host not in self._machines:
            return source
        unused = Address(target.host, FIRST_EPHEMERAL_PORT + len(self._relays))
        relay = self._relays.setdefault((target.host, source), unused)
        self._clients[relay] = source
        return relay

    def destination(self, source: Address, target: Address, now: float) -> Address:
        if target in self._clients:
            return self._clients[target]
        return Address(self._machines.get(target.host, target.host), target.port)
