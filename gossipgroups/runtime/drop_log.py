"""Logs dropped datagrams that mean a mistake in a configuration.

A flood of datagrams must neither fill the log nor hide other senders in it. So a reason is logged again when
its count has grown tenfold, and also when it is new for a host: once for each host of a known node, and for
other hosts at a limited rate. Hosts count as new again each day. The content of a dropped datagram is never
logged.
"""

from __future__ import annotations

from gossipgroups.logs import logger
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.receiving.filter import ELSEWHERE, REPLAYED
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.state import State
from gossipgroups.protocol.stats import Stats
from gossipgroups.protocol.token_bucket import Budget
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.seal import quoted_header

SAID = {
    "not sealed": "it is not encrypted, and this node has keys: give that one the key file, or stop it",
    "sealed": "it is encrypted, and this node has no keys: start this node with the cluster's key file",
    "unknown key": "it is encrypted with a key that is not held here: add that key here, or remove it there",
    "forged": "it was not encrypted with the key that it names, or for a cluster of another name",
    "cluster or checksum": "it is of a cluster of another name, or damaged. If the clusters are to be one, "
    "give all nodes the same cluster name",
    ELSEWHERE: "its sender tells another address. Either that does not lead to it: then give it advertise=. "
    "Or two processes have one node id, as when a machine is cloned while it runs: restart the one there",
    REPLAYED: "it was recorded, and sent again from another address than its sender's. Or two processes have "
    "one node id, as when a machine is cloned while it runs: then restart the one there",
    "version": "it is of another version of the protocol, or of another program",
}
"""The reasons that are logged, and what to do about each."""
LASTING, LASTING_SECONDS = 30, 60.0
"""So many datagrams with the reason `elsewhere` from one source in so much time show a mistake. A node that
has moved, or whose address is translated, sends only some before the others know its new address."""
HOSTS = 64
"""How many pairs of reason and host are remembered as logged, for hosts without a known node."""
MEMBERS = 1024
"""How many pairs of reason and host are logged at most in a day, for hosts of known nodes."""
LINES, SECONDS_A_LINE = 10.0, 10.0
"""For hosts without a known node: how many lines are allowed at once, and seconds until there is one more."""
REMINDER_INTERVAL = 86_400.0
"""Seconds after which a problem is logged again, so that an old incident cannot silence a new one."""


class DropLog:
    """Logs dropped datagrams. `name` is that of the coordinator that has dropped them."""

    __slots__ = (
        "_budget",
        "_elsewhere",
        "_hosts",
        "_members",
        "_name",
        "_reset_at",
        "_state",
        "_stats",
        "_strangers",
        "_version",
    )

    def __init__(self, name: str, state: State, stats: Stats) -> None:
        self._name = name
        self._state = state
        self._stats = stats
        self._budget = Budget(1 / SECONDS_A_LINE, LINES)
        self._elsewhere: dict[Address, tuple[int, float]] = {}
        """For each recent source of datagrams with the reason `elsewhere`: how many, and since when."""
        self._strangers: dict[tuple[str, str], None] = {}
        self._members: set[tuple[str, str]] = set()
        self._hosts: set[str] = set()
        self._version = -1
        self._reset_at = 0.0

    def say(self, reason: str, datagram_untrusted: bytes, source: Address, now: float) -> None:
        """Log that this datagram was dropped, unless that was logged often enough."""
        if reason not in SAID:
            return
        sender = self._sender(datagram_untrusted) if reason in (ELSEWHERE, REPLAYED) else None
        if reason == REPLAYED and (sender is None or sender.address == source):
            return  # the copy comes from the sender's own address: networks repeat some datagrams
        if reason == ELSEWHERE and not self._lasts(source, now):
            return
        count = self._stats.refused[reason]
        if self._is_new(reason, source.host, now) or count == 10 ** (len(str(count)) - 1):
            in_the_name = "" if sender is None else ", in the name of node %(node)r (%(node_id)s)"
            logger.warning(
                "coordinator %(coordinator)r has dropped %(count)d datagram(s), the last from %(address)s"
                f"{in_the_name}: {SAID[reason]}",
                coordinator=self._name,
                count=count,
                address=source,
                node=None if sender is None else sender.name,
                node_id=None if sender is None else sender.node_id,
                reason=reason,
            )

    def _sender(self, datagram_untrusted: bytes) -> NodeRegister | None:
        header = quoted_header(datagram_untrusted)
        return None if header is None else self._state.replica.nodes.get(unpack_header(header).sender)

    def _lasts(self, source: Address, now: float) -> bool:
        count, since = self._elsewhere.pop(source, (0, now))
        if now - since > LASTING_SECONDS:
            count, since = 0, now
        self._elsewhere[source] = (count + 1, since)
        if len(self._elsewhere) > HOSTS:
            del self._elsewhere[next(iter(self._elsewhere))]
        return count + 1 >= LASTING

    def _is_new(self, reason: str, host: str, now: float) -> bool:
        """Returns whether this reason is new for a host since the daily reset. Notes it as logged."""
        if now >= self._reset_at:
            self._reset_at = now + REMINDER_INTERVAL
            self._strangers.clear()
            self._members.clear()
        said = (reason, host)
        if said in self._strangers or said in self._members:
            return False
        if self._is_members(host) and len(self._members) < MEMBERS:
            self._members.add(said)
            return True
        if not self._budget.spend(1, now):
            return False
        self._strangers[said] = None
        if len(self._strangers) > HOSTS:
            del self._strangers[next(iter(self._strangers))]
        return True

    def _is_members(self, host: str) -> bool:
        """Returns whether a known node has this host."""
        # During a flood, this is asked for many hosts. So the set is only made anew when nodes have changed.
        if self._version != self._state.live.version:
            self._version = self._state.live.version
            self._hosts = {register.address.host for register in self._state.replica.nodes.values()}
        return host in self._hosts
