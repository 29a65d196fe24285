"""Logs dropped datagrams that indicate a misconfiguration. Their payloads are never logged.

A flood must neither fill the log nor mask other senders. A drop reason is therefore logged whenever its count
grows tenfold, and once a day per host. Hosts without a known node are also rate-limited.
"""

from gossipgroups.process.logs import logger
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.receiving.filter import ELSEWHERE, REPLAYED
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.state import State
from gossipgroups.protocol.stats import Stats
from gossipgroups.protocol.token_bucket import TokenBucket
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.seal import quoted_header, quoted_key_id

DROP_ADVICE = {
    "not sealed": (
        "it is not encrypted, but this node has keys; start the sender with the key file, or stop it"
    ),
    "sealed": "it is encrypted, but this node has no keys; start this node with the cluster's key file",
    "unknown key": (
        "it is encrypted with an unknown key; add the key here, or remove it from the sender. Nodes that "
        "share no key cannot communicate"
    ),
    "forged": "it failed authentication: it is forged, or the sender has a different cluster name",
    "cluster or checksum": (
        "it belongs to another cluster, or is corrupt. If the nodes should form one cluster, give all nodes "
        "the same cluster name"
    ),
    ELSEWHERE: (
        "its sender advertises a different address. If that address is unreachable, set advertise= on the "
        "sender. If two processes share a node id (a running machine was cloned), restart the sender"
    ),
    REPLAYED: (
        "it was replayed. If a running machine was cloned or restored from a snapshot, restart the sender"
    ),
    "version": "it uses a different protocol version, or comes from another program",
}
"""The explanation and remedy for each drop reason that is logged."""
USER_KEY_ADVICE = DROP_ADVICE | {
    "unknown key": (
        "it is encrypted with a key other than this user's own. The sender probably has another per-user "
        "directory, as under systemd's PrivateTmp, in cron, in a container or as another user. Both may run "
        "the same jobs until you give them one key file with GOSSIPGROUPS_KEYS"
    )
}
"""The same for a node that was given no keys, and so has the user's own."""
PERSISTENT_COUNT, PERSISTENT_WINDOW = 30, 60.0
"""Number of `elsewhere` or `replayed` drops from one source, and the window in seconds, that indicate a
misconfiguration. A node that moved or is behind NAT causes only a few before peers learn its address."""
MAX_UNKNOWN_HOSTS = 64
"""Limit on tracked (reason, host) pairs for hosts without a known node."""
MAX_KNOWN_HOSTS = 1024
"""Daily limit on logged (reason, host) pairs for the hosts of known nodes."""
LOG_BURST, LOG_INTERVAL = 10.0, 10.0
"""Rate limit for hosts without a known node: burst size, and seconds per further line."""
REMINDER_INTERVAL = 86_400.0
"""Seconds after which a problem is logged again, so that an old incident cannot silence a new one."""


class DropLog:
    """Logs the datagrams dropped by the coordinator called `name`."""

    __slots__ = (
        "_advice",
        "_elsewhere",
        "_hosts",
        "_logged_known",
        "_logged_unknown",
        "_name",
        "_rate_limit",
        "_reset_at",
        "_state",
        "_stats",
        "_version",
    )

    def __init__(self, name: str, state: State, stats: Stats, *, has_user_key: bool = False) -> None:
        self._advice = USER_KEY_ADVICE if has_user_key else DROP_ADVICE
        self._name = name
        self._state = state
        self._stats = stats
        self._rate_limit = TokenBucket(1 / LOG_INTERVAL, LOG_BURST)
        self._elsewhere: dict[Address, tuple[int, float]] = {}
        """The count and window start for each recent source of `elsewhere` drops."""
        self._logged_unknown: dict[tuple[str, str], None] = {}
        self._logged_known: set[tuple[str, str]] = set()
        self._hosts: set[str] = set()
        self._version = -1
        self._reset_at = 0.0

    def report(self, reason: str, datagram_untrusted: bytes, source: Address, now: float) -> None:
        """Log a dropped datagram, subject to the rate limits."""
        if reason not in DROP_ADVICE:
            return
        sender = self._sender(datagram_untrusted) if reason in (ELSEWHERE, REPLAYED) else None
        if not self._shows_problem(reason, sender, source, now):
            return
        count = self._stats.refused[reason]
        is_power_of_ten = count == 10 ** (len(str(count)) - 1)
        if self._is_new(reason, source.host, now) or is_power_of_ten:
            key = quoted_key_id(datagram_untrusted) if reason == "unknown key" else None
            detail = "" if sender is None else ", claiming to be node %(node)r (%(node_id)s)"
            logger.warning(
                "coordinator %(coordinator)r dropped %(count)d datagram(s), the last from "
                f"%(address)s{detail}: {self._advice[reason]}" + (" (key %(key)s)" if key else ""),
                coordinator=self._name,
                count=count,
                address=source,
                node=None if sender is None else sender.name,
                node_id=None if sender is None else sender.node_id,
                reason=reason,
                key=key,
            )

    def _shows_problem(self, reason: str, sender: NodeRegister | None, source: Address, now: float) -> bool:
        """Return whether a drop is more than a healthy cluster causes now and then."""
        if reason == ELSEWHERE:
            return self._is_persistent(source, now)
        if reason != REPLAYED:
            return True
        if sender is None:
            return False  # probably duplicated by the network
        if sender.address != source:
            return True  # a duplicate would have come from the sender's own address
        if sender.status.live:
            return False  # probably duplicated too
        return self._is_persistent(source, now)

    def _sender(self, datagram_untrusted: bytes) -> NodeRegister | None:
        header = quoted_header(datagram_untrusted)
        return None if header is None else self._state.replica.nodes.get(unpack_header(header).sender)

    def _is_persistent(self, source: Address, now: float) -> bool:
        count, since = self._elsewhere.pop(source, (0, now))
        if now - since > PERSISTENT_WINDOW:
            count, since = 0, now
        self._elsewhere[source] = (count + 1, since)
        if len(self._elsewhere) > MAX_UNKNOWN_HOSTS:
            del self._elsewhere[next(iter(self._elsewhere))]
        return count + 1 >= PERSISTENT_COUNT

    def _is_new(self, reason: str, host: str, now: float) -> bool:
        """Return whether a reason is new for a host since the daily reset, and mark it as logged."""
        if now >= self._reset_at:
            self._reset_at = now + REMINDER_INTERVAL
            self._logged_unknown.clear()
            self._logged_known.clear()
        key = (reason, host)
        if key in self._logged_unknown or key in self._logged_known:
            return False
        if self._is_known_host(host) and len(self._logged_known) < MAX_KNOWN_HOSTS:
            self._logged_known.add(key)
            return True
        if not self._rate_limit.spend(1, now):
            return False
        self._logged_unknown[key] = None
        if len(self._logged_unknown) > MAX_UNKNOWN_HOSTS:
            del self._logged_unknown[next(iter(self._logged_unknown))]
        return True

    def _is_known_host(self, host: str) -> bool:
        # Called for many hosts during a flood, so rebuild the set only when membership changes.
        if self._version != self._state.live.version:
            self._version = self._state.live.version
            self._hosts = {register.address.host for register in self._state.replica.nodes.values()}
        return host in self._hosts
