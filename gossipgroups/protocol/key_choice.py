"""Chooses the key to encrypt with, so that a rotation step that reaches hosts late cuts none of them off.

The *first key* is the first in the configured ring, and the *current key* is the one in use. A key is
*shared* if all live peers accept it. `plain` is the pseudo-key for unencrypted traffic.

If the application has forced a key, the node uses that key and nothing here applies. Otherwise,
`KeyChoice._select` takes the first of these cases that applies:

1. A shared key that is *needed* by a peer that is not live (see below).
2. The earliest shared key in the ring. `plain` counts only if it is the current key or the first key.
3. The current key, if the ring still has it and most live nodes lack the first key. No shared key qualifies,
   so some host must be cut off.
4. The first key, so that only the hosts that are behind are lost.

The accepted keys are always exactly the ring's, so no peer can delay a revocation.

A peer that is not live has no say in which keys are shared, but makes one key needed for `CONTACT_SECONDS`:

- The key of its reply to a ping under every key (`on_reply`), so that it can join or return.
- The key with which it keeps contacting a node that is alone, such as a restarted seed (`on_stranger`).
- The current key, if the peer was delaying this node's switch when it left or died (`node_changed`).

Two kinds of datagram do not use the chosen key:

- A starting node knows nothing about its seeds' keys, and a peer that was declared dead may lack the current
  key. `KeyTrials` therefore repeats pings to them under the other keys.
- A process that starts with only the first key could not read a node that still delays its switch. A peer
  that is not live and sends under the first key is therefore answered under it (`on_datagram`), unless that
  key is `plain` or most live nodes lack it. Once the peer has joined, its register shows what it accepts.
"""

from __future__ import annotations

from typing import NamedTuple

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.keys import PLAIN, KeyRing, unpack_key_ids
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.state import State

CONTACT_SECONDS = 10.0
"""How long a key stays needed after the peer's reply or departure."""
STRANGER_SECONDS = 6.0
"""How long after a node that is alone first hears a peer, that peer can make its key needed.

A start with outdated keys fails sooner by default, and so does not change the key.
"""
MAX_STRANGERS = 64
"""Bounds both the peers that were heard while alone, and `KeyChoice.first_key_users`."""


class _NeededKey(NamedTuple):
    """The key that a peer needs while it is not live, and when that need expires."""

    key_id: str
    until: float


class KeyChoice:
    """One node's choice. Times are in seconds on the node's clock."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.preferred: KeyRing | None = None
        """The configured ring, or `None` while the application has forced a key."""
        self.waits_for: tuple[str, ...] = ()
        """The names of the live nodes whose lack of the first key keeps it from being used."""
        self.is_outdated = False
        """Whether the node must call `choose` at the end of the turn."""
        self._needed: dict[NodeId, _NeededKey] = {}
        self._strangers: dict[NodeId, float] = {}
        """When each peer was first heard while this node was alone."""
        self._current = ""
        """The id of the key that was last chosen."""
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
            self._needed[old.node_id] = _NeededKey(self._current, now + CONTACT_SECONDS)
        has_choice = self.preferred is not None and len(self.preferred.keys) > 1
        if has_choice and _may_change_shared_keys(old, new):
            self.is_outdated = True

    def on_reply(self, sender: NodeId, key_id: str, now: float, *, is_starting: bool) -> None:
        """Note the key of a reply to a ping that was sent under every key."""
        # Once this node has started, a new process with outdated keys must not undo a switch. Nor must
        # plaintext, which anyone can forge.
        is_returning = sender in self._state.replica.nodes and key_id != PLAIN.id
        if self.preferred is not None and (is_starting or is_returning):
            self._needed[sender] = _NeededKey(key_id, now + CONTACT_SECONDS)
            self.is_outdated = True

    def on_datagram(self, sender: NodeId, key_id: str) -> None:
        """Note the key of any datagram, while the ring has several."""
        self.first_key_users.pop(sender, None)
        if self.preferred is None or not self.delays_switch or key_id != self.preferred.ids[0]:
            return
        if sender in self._state.live:
            return  # its register shows which keys it accepts, and `choose` takes them into account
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
            self._needed[sender] = _NeededKey(key_id, now + CONTACT_SECONDS)
            self.is_outdated = True

    def choose(self, ring: KeyRing, current: str, now: float) -> KeyRing:
        """Return the configured `ring` with the chosen key moved to the front. `current` is in use now."""
        self._expire_needed_keys(now)
        self.is_outdated = bool(self._needed)  # choose again in every turn until they have expired
        peers = self._live_peers()
        lacking = _names_without_keys(ring, peers)
        shared = [key_id for key_id in ring.ids if not lacking[key_id]]
        first = ring.ids[0]
        accepting = 1 + len(peers) - len(lacking[first])
        self._first_key_lead = accepting - len(lacking[first])
        self._current = self._select(ring, shared, current)
        self.waits_for = () if self._current == first else tuple(sorted(lacking[first]))
        return ring.use(self._current)

    def _expire_needed_keys(self, now: float) -> None:
        """Drop the peers whose time is over, and those that are live, whose registers show their keys."""
        self._needed = {
            node_id: needed
            for node_id, needed in self._needed.items()
            if now < needed.until and node_id not in self._state.live
        }

    def _live_peers(self) -> list[NodeRegister]:
        state = self._state
        return [state.replica.nodes[node_id] for node_id in state.live.ids if node_id != state.me]

    def _select(self, ring: KeyRing, shared: list[str], current: str) -> str:
        """Return the id of the key to use. `shared` are those that all live peers accept, in order."""
        first = ring.ids[0]
        needed = {key.key_id for key in self._needed.values()}
        for key_id in shared:
            if key_id in needed:
                return key_id  # a peer that is about to join may have no other
        for key_id in shared:
            # While `plain` is accepted, anyone can register a peer without keys to end encryption.
            if key_id != PLAIN.id or key_id in (current, first):
                return key_id
        if self._first_key_lead < 0 and current in ring.ids:
            return current  # this loses only the hosts that are ahead of most, and have removed that key
        # Keeping the current key would cut off each host that completes the rotation, one after another.
        return first


def _names_without_keys(ring: KeyRing, peers: list[NodeRegister]) -> dict[str, list[str]]:
    """Return the names of the peers that do not accept each of the ring's keys."""
    names_by_ring: dict[bytes, list[str]] = {}
    for peer in peers:
        names_by_ring.setdefault(peer.key_ids, []).append(peer.name)
    # Compare the ids as registers advertise them, because a key with the id 0000 reads as `plain` there.
    advertised = dict(zip(ring.ids, unpack_key_ids(ring.packed_ids), strict=True))
    lacking: dict[str, list[str]] = {key_id: [] for key_id in ring.ids}
    for packed, names in names_by_ring.items():
        accepted = unpack_key_ids(packed) or (PLAIN.id,)
        for key_id, advertised_id in advertised.items():
            if advertised_id not in accepted:
                lacking[key_id] += names
    return lacking


def _may_change_shared_keys(old: NodeRegister | None, new: NodeRegister) -> bool:
    return old is None or old.key_ids != new.key_ids or old.status.live != new.status.live
