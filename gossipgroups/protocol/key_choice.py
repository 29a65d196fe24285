"""Chooses the key to encrypt with, so that a rotation step that reaches hosts late cuts none of them off.

A node uses the first key of its ring that all live peers accept. If there is none, some host must be cut off.
The node then uses its first key, so that only the hosts that are behind are lost, unless they are the
majority. The accepted keys are always exactly the ring's, so no peer can delay a revocation.

A starting node knows nothing about its seeds' keys, and a peer that was declared dead may lack the current
one. `KeyTrials` therefore repeats pings to them under the other keys, and a peer that replies counts as live
for long enough to join. So does a peer that keeps contacting a node that is alone, such as a restarted seed.

A process that starts with only the first key could not read a node that still delays its switch. A peer that
is not live and sends under the first key is therefore answered under it, if that peer and the nodes that
accept the key would be a majority. Once the peer has joined, its register shows what it accepts.
"""

from __future__ import annotations

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.keys import PLAIN, KeyRing, unpack_key_ids
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.state import State

CONTACT_SECONDS = 10.0
"""How long a peer that is not live counts after its reply or its departure."""
STRANGER_SECONDS = 6.0
"""How long an unknown peer must have been heard. A start with outdated keys fails sooner by default."""
MAX_STRANGERS = 64


class KeyChoice:
    """One node's choice. Times are in seconds on the node's clock."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.preferred: KeyRing | None = None
        """The configured ring, or `None` while the application has forced a key."""
        self.waits_for: tuple[str, ...] = ()
        """The names of the live nodes whose lack of the first key keeps it from being used."""
        self.is_outdated = False
        self._contacted: dict[NodeId, tuple[str, float]] = {}
        """The key of each peer that counts although it is not live, and until when."""
        self._strangers: dict[NodeId, float] = {}
        """When each was first heard."""
        self._current = ""
        self._first_key_lead = 0
        """How many more live nodes accept the first key than lack it."""
        self.first_key_users: dict[NodeId, None] = {}
        """The peers that are answered under the first key although this node uses another, oldest first."""

    @property
    def delays_switch(self) -> bool:
        """Whether this node encrypts with another key than its first."""
        return self.preferred is not None and self._current != self.preferred.ids[0]

    def prefer(self, ring: KeyRing | None) -> None:
        """Replace the configured ring."""
        self.first_key_users.clear()
        self.preferred, self.waits_for, self.is_outdated = ring, (), False

    def node_changed(self, old: NodeRegister | None, new: NodeRegister, now: float) -> None:
        """Note a merged register."""
        if old is not None and old.name in self.waits_for and not new.status.live:
            # It must be able to read the confirmation of its leave, and may be restarting.
            self._contacted[old.node_id] = self._current, now + CONTACT_SECONDS
        if self.preferred is not None and len(self.preferred.keys) > 1:
            self.is_outdated |= old is None or (old.key_ids, old.status.live) != (
                new.key_ids,
                new.status.live,
            )

    def on_reply(self, sender: NodeId, key_id: str, now: float, *, is_starting: bool) -> None:
        """Note the key of a reply to a ping that was sent under every key."""
        # A new process with outdated keys must not undo a switch, and anyone can forge plaintext.
        is_returning = sender in self._state.replica.nodes and key_id != PLAIN.id
        if self.preferred is not None and (is_starting or is_returning):
            self._contacted[sender] = key_id, now + CONTACT_SECONDS
            self.is_outdated = True

    def on_datagram(self, sender: NodeId, key_id: str) -> None:
        """Note the key of any datagram, while the ring has several."""
        self.first_key_users.pop(sender, None)
        if self.preferred is None or not self.delays_switch or key_id != self.preferred.ids[0]:
            return
        if sender in self._state.live:
            return  # it accepts the current key, or this node would not use that
        if key_id == PLAIN.id:
            return  # anyone can send plaintext, which must not end encryption
        if self._first_key_lead < 0:
            return  # one failed start is better than a split of the running nodes
        self.first_key_users[sender] = None
        if len(self.first_key_users) > MAX_STRANGERS:
            del self.first_key_users[next(iter(self.first_key_users))]

    def on_stranger(self, sender: NodeId, key_id: str, now: float) -> None:
        """Note the key of a datagram that arrived while this node was alone."""
        if len(self._strangers) >= MAX_STRANGERS:
            self._strangers.clear()
        is_running = now - self._strangers.setdefault(sender, now) >= STRANGER_SECONDS
        if is_running and key_id not in (PLAIN.id, self._current):
            self._contacted[sender], self.is_outdated = (key_id, now + CONTACT_SECONDS), True

    def choose(self, ring: KeyRing, current: str, now: float) -> KeyRing:
        """Return `ring`, with the key to use first. `current` is the key that is in use."""
        state = self._state
        self._contacted = {
            node_id: reply
            for node_id, reply in self._contacted.items()
            if now < reply[1] and node_id not in state.live
        }
        self.is_outdated = bool(self._contacted)
        peers = [state.replica.nodes[node_id] for node_id in state.live.ids if node_id != state.me]
        accepted = {
            packed: unpack_key_ids(packed) or (PLAIN.id,) for packed in {peer.key_ids for peer in peers}
        }
        advertised = dict(zip(ring.ids, unpack_key_ids(ring.packed_ids), strict=True))  # 0000 reads as plain
        shared = [
            key_id for key_id in ring.ids if all(advertised[key_id] in ids for ids in accepted.values())
        ]
        lacking = [peer.name for peer in peers if advertised[ring.ids[0]] not in accepted[peer.key_ids]]
        accepting = 1 + len(peers) - len(lacking)
        self._first_key_lead = accepting - len(lacking)
        chosen = self._current = self._select(ring, shared, current)
        self.waits_for = () if chosen == ring.ids[0] else tuple(sorted(lacking))
        return ring.use(chosen)

    def _select(self, ring: KeyRing, shared: list[str], current: str) -> str:
        """Return the id of the key to use. `shared` are those that all live peers accept, in order."""
        first = ring.ids[0]
        replied_with = {key_id for key_id, _ in self._contacted.values()}
        for key_id in shared:
            if key_id in replied_with:
                return key_id  # a peer that is about to join may have no other
        for key_id in shared:
            # While `plain` is accepted, anyone can register a peer without keys to end encryption.
            if key_id != PLAIN.id or key_id in (current, first):
                return key_id
        if self._first_key_lead < 0 and current in ring.ids:
            return current  # a host that has removed it is ahead of most, and is lost alone
        # Keeping the current key would cut off each host that completes the rotation, one after another.
        return first
