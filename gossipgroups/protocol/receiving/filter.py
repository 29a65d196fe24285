"""Replay protection and address validation: which received datagrams may take effect.

A datagram takes effect at most once, at the node that it was sent to. Its header decides:

    receiver       sender             decision
    this node      accepted before    accept, if its number is new and it comes from the sender's address
    this node      new                accept, but see `_needs_proof`
    anybody        any                send a cookie, and ignore the rest
    another node   known              reject; the caller may answer "not me" once

**Replays.** Each sender numbers its datagrams, and a window remembers the numbers seen. Node ids are drawn at
each start, so a recording for an earlier run of this node has the wrong receiver. No clocks are compared.

**Cookies.** Whoever returns a cookie receives what is sent to its address, and is there now (as in DTLS,
RFC 9147, section 5.1). Cookies are computed and not stored, so whoever asks for one costs no memory.

**Clones.** A copy of a running virtual machine has the node id and the keys of the original. Only one of them
receives what is sent to the address in the node's register, its *registered address*. That one is accepted.
"""

from __future__ import annotations

from typing import Protocol

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import ANYBODY, Address, NodeId, Peer, Random
from gossipgroups.protocol.swim.moves import Moves
from gossipgroups.protocol.token_bucket import Budget
from gossipgroups.protocol.wire.codec import pack_section
from gossipgroups.protocol.wire.cookies import Cookies
from gossipgroups.protocol.wire.header import Header, Message
from gossipgroups.protocol.wire.messages import Cookie, Ping, Proof, Rumours
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.window import Window

FOR_ANOTHER, UNPROVED, ELSEWHERE, REPLAYED = "for another", "unproved", "elsewhere", "replayed"
"""Why a datagram is rejected, as counted in `Coordinator.stats()`."""
UNKNOWN_SENDERS = 1024
"""Senders without a register that are remembered. If there are more, the oldest is dropped."""
COOKIES_A_SECOND = 2000.0
"""Cookies sent in a second at most. A sender that gets none asks again."""
CHALLENGE_INTERVAL = 1.0
"""Seconds between two cookies to the registered address of one sender, and between two that it gets back."""


class Answers(Protocol):
    """Compares datagrams with the pings that wait for an answer."""

    def is_answer(self, message: Message) -> bool:
        """Whether the datagram answers a ping that was sent to its sender or through it."""
        ...

    def pinged_at(self, message: Message) -> Address | None:
        """The address of the ping that the datagram answers; `None` if it answers none."""
        ...

    def ping_again(self, number: int, now: float) -> bytes:
        """The ping with this number once more, packed."""


class _Sender(Window):
    """What is remembered of one sender, with the numbers of its datagrams."""

    __slots__ = ("first_address", "other_address", "validated")

    def __init__(self) -> None:
        super().__init__()
        self.first_address: Address | None = None
        """Where the datagrams came from that were accepted before the sender had a register."""
        self.other_address: Address | None = None
        """Where its datagrams come from if not from the registered address, as from behind a NAT."""
        self.validated: Address | None = None
        """The last address at which the sender has returned a cookie or answered a ping."""


class DatagramFilter:
    """Accepts or rejects the datagrams that one node receives. Times are in seconds on the node's clock."""

    def __init__(
        self,
        me: NodeId,
        replica: Replica,
        outbox: Outbox,
        random: Random,
        answers: Answers,
        moves: Moves,
        *,
        sealed: bool,
    ) -> None:
        self._me = me
        self._replica = replica
        self._outbox = outbox
        self._answers = answers
        self._moves = moves
        self.sealed: bool = sealed
        """Whether only holders of a key are heard. Without that, anybody can make up senders."""
        self._cookies = Cookies(random)
        self._budget = Budget(COOKIES_A_SECOND, COOKIES_A_SECOND)
        self._senders: dict[NodeId, _Sender] = {}
        self._unknown: dict[NodeId, None] = {}
        """Senders without a register when they were added, oldest first."""
        self._has_dropped = False
        """Whether any sender was ever dropped from `_senders`."""
        self._dropped_numbers: dict[NodeId, int] = {}
        """The highest number seen of the senders dropped last."""
        self._done_at: dict[NodeId | Peer, float] = {}
        """When each node was challenged last, and when each peer got its cookie back."""

    def __len__(self) -> int:
        return len(self._senders)

    def check_replay(self, header: Header) -> None:
        """Raise `BadPacket` if the datagram's number was seen.

        This early check needs no decoding and records nothing. `accept` checks again, and records the number.
        """
        sender = self._senders.get(header.sender)
        if sender is None:
            # Valid numbers begin at 1.
            seen = header.number <= self._dropped_numbers.get(header.sender, 0)
        else:
            seen = sender.has_seen(header.number)
        if seen:
            raise BadPacket(REPLAYED)

    def accept(
        self, message: Message, source: Address, size: int, now: float, new_address: Address | None = None
    ) -> None:
        """Accept a datagram of `size` bytes, or raise `BadPacket` with the reason.

        `new_address` is where the sender says that it has moved to, if it does. Also returns for datagrams to
        anybody or to another node: the caller must look at the receiver.
        """
        sender = self._senders.get(message.sender)
        registered = self._registered_address(message.sender)
        if message.receiver == ANYBODY:
            if sender is not None and source in (sender.first_address, sender.other_address, registered):
                sender.accept(message.number)  # a replay gets no second cookie
            self._send_cookie(Peer(message.sender, source), message, size, now)
            return
        if message.receiver != self._me:
            self._accept_for_another(sender, message, source, registered)
            return

        validated = self._validated_by_cookie(message, (new_address, registered, source), now)
        if sender is None and validated is None and self._needs_proof(message):
            self._send_cookie(Peer(message.sender, source), message, size, now)
            raise BadPacket(UNPROVED)
        is_original = self._is_original(sender, message, source, registered, validated)
        if not is_original and not self._has_moved(message, new_address, validated, size, now):
            if registered is None:
                self._send_cookie(Peer(message.sender, source), message, size, now)
            elif new_address is None and not self._return_cookie(message, registered, now):
                self._challenge(message, registered, now)
                if validated is not None and self._is_due(validated, now):
                    # If it is the original, and its clone has ended, only it can outrank this register.
                    held = self._replica.nodes[message.sender]
                    self._outbox.add(validated, pack_section(Rumours([held.packed])))
            raise BadPacket(ELSEWHERE)

        if sender is None:
            sender = self._add(message.sender)
            if self._has_dropped:
                # This sender may be one that was dropped: lower numbers may have been accepted then.
                sender.begin_at(message.number)
        if not sender.accept(message.number):
            raise BadPacket(REPLAYED)
        if registered is None:
            if sender.first_address is None or validated is not None:
                sender.first_address = source
        elif source not in (registered, new_address):
            sender.other_address = source
        if validated is not None:
            self.set_validated(validated)

    def make_cookie(self, peer: Peer, now: float) -> bytes:
        """A packed section that asks a peer to validate its address."""
        return pack_section(Cookie(0, self._cookies.make(peer, now)))

    def set_validated(self, peer: Peer) -> None:
        """Record that a node receives what is sent to this address. Answers to it may now be large."""
        sender = self._senders.get(peer.node_id)
        if sender is not None:
            sender.validated = peer.address
            self._outbox.unlimit(peer)

    def is_validated(self, peer: Peer) -> bool:
        """Whether the node is known to receive what is sent to this address."""
        sender = self._senders.get(peer.node_id)
        return sender is not None and sender.validated == peer.address

    def forget(self, node_id: NodeId) -> None:
        """Drop a sender whose register was removed. Cookies that were sent before are void."""
        self._unknown.pop(node_id, None)
        if self._drop(node_id):
            self._cookies.renew()

    def _registered_address(self, node_id: NodeId) -> Address | None:
        register = self._replica.nodes.get(node_id)
        return None if register is None else register.address

    def _needs_proof(self, message: Message) -> bool:
        """Whether a new sender must return a cookie before it is accepted."""
        if self._answers.is_answer(message):
            return False  # it has read our ping, so it is there now
        # Old datagrams of a sender that was dropped look new. And without keys, anybody can make up a sender.
        return self._has_dropped or (not self.sealed and message.sender not in self._replica.nodes)

    def _validated_by_cookie(
        self, message: Message, addresses: tuple[Address | None, ...], now: float
    ) -> Peer | None:
        """The sender, at the one of these addresses to which the cookie in this datagram was sent, if any."""
        for section in message.sections:
            if isinstance(section, Proof):
                for address in dict.fromkeys(addresses):
                    if address is not None:
                        peer = Peer(message.sender, address)
                        if self._cookies.good(peer, section.cookie, now):
                            return peer
        return None

    def _is_original(
        self,
        sender: _Sender | None,
        message: Message,
        source: Address,
        registered: Address | None,
        validated: Peer | None,
    ) -> bool:
        """Whether a datagram comes from the node itself, and not from a clone of its machine."""
        if registered is None:
            # Nobody knows the right address yet. The first one counts, and any that answers: a seed behind a
            # forwarder is pinged at the forwarder's address, and may answer from its own.
            first = None if sender is None else sender.first_address
            return first in (None, source) or validated is not None or self._answers.is_answer(message)
        if source == registered or (sender is not None and source == sender.other_address):
            return True
        if validated is not None and validated.address == registered:
            return True
        return self._answers.pinged_at(message) == registered

    def _accept_for_another(
        self, sender: _Sender | None, message: Message, source: Address, registered: Address | None
    ) -> None:
        """Return if "not me" may be the answer: once for each datagram, and only to the sender's address."""
        known = () if sender is None else (sender.first_address, sender.other_address)
        if source != registered and source not in known:
            raise BadPacket(FOR_ANOTHER)
        if sender is None:
            if self._has_dropped:  # a new sender must prove itself first
                raise BadPacket(FOR_ANOTHER)
            sender = self._add(message.sender)
        if not sender.accept(message.number):
            raise BadPacket(REPLAYED)

    def _send_cookie(self, peer: Peer, message: Message, size: int, now: float) -> None:
        """Answer a datagram with a cookie that is no larger, so that this node cannot amplify an attack."""
        ping_number = _ping_number(message)
        if not ping_number and any(isinstance(each, Cookie) for each in message.sections):
            return  # two nodes that answer cookies with cookies would never stop
        cookie = pack_section(Cookie(ping_number, self._cookies.make(peer, now)))
        if self._outbox.size_of(cookie) <= size and self._budget.spend(1, now):
            self._outbox.add(peer, cookie)

    def _has_moved(
        self, message: Message, new_address: Address | None, validated: Peer | None, size: int, now: float
    ) -> bool:
        """Whether the sender is at the new address that it tells, and no longer at its registered one."""
        if new_address is None:
            return False
        peer = Peer(message.sender, new_address)
        if validated != peer:
            self._send_cookie(peer, message, size, now)
            return False
        return self._moves.has_moved_away(self._replica.nodes[message.sender].peer, now)

    def _return_cookie(self, message: Message, registered: Address | None, now: float) -> bool:
        """Return the cookie in a datagram that is rejected, to the registered address of its sender.

        Returns whether there is a cookie, also if it is not returned.

        Two nodes whose addresses are translated reject each other's datagrams, even those with cookies. So
        one of them must return a cookie from a rejected datagram. If both have moved, the sender is only
        where this node has just pinged it. It then asks for proof of this node's new address, too. The ping
        is repeated so that this question answers it, and is recognized.
        """
        cookie = next((each for each in message.sections if isinstance(each, Cookie)), None)
        if cookie is None or registered is None:
            return False
        pinged_at = self._answers.pinged_at(message)
        # One that answers no ping may be a recording that is sent again and again.
        may_return = pinged_at is not None or self._is_due(Peer(message.sender, registered), now)
        if may_return and self._budget.spend(1, now):
            peer = Peer(message.sender, pinged_at or registered)
            self._outbox.add(peer, pack_section(Proof(cookie.cookie)))
            if pinged_at is not None:
                self._outbox.add(peer, self._answers.ping_again(cookie.number, now))
                self._outbox.add(peer, pack_section(Rumours([self._replica.nodes[self._me].packed])))
        return True

    def _challenge(self, message: Message, registered: Address | None, now: float) -> None:
        """Send a cookie to the registered address: the node itself gets it there, its clone does not.

        It has the number of the ping, if it was one. So the sender repeats that, and gets its ack.
        """
        if registered is not None and self._is_due(message.sender, now) and self._budget.spend(1, now):
            peer = Peer(message.sender, registered)
            cookie = Cookie(_ping_number(message), self._cookies.make(peer, now))
            self._outbox.add(peer, pack_section(cookie))

    def _is_due(self, what: NodeId | Peer, now: float) -> bool:
        """Whether this was not done for `CHALLENGE_INTERVAL`. It is as good as done then."""
        if now - self._done_at.get(what, -CHALLENGE_INTERVAL) < CHALLENGE_INTERVAL:
            return False
        self._done_at.pop(what, None)  # so that it moves to the end
        self._done_at[what] = now
        if len(self._done_at) > UNKNOWN_SENDERS:
            del self._done_at[next(iter(self._done_at))]
        return True

    def _add(self, node_id: NodeId) -> _Sender:
        sender = self._senders[node_id] = _Sender()
        self._dropped_numbers.pop(node_id, None)
        if node_id not in self._replica.nodes:
            self._unknown[node_id] = None
            if len(self._unknown) > UNKNOWN_SENDERS:
                self._drop_oldest_unknown()
        return sender

    def _drop_oldest_unknown(self) -> None:
        oldest = next(iter(self._unknown))
        del self._unknown[oldest]
        # Without keys, anybody can make up senders, and so could void all cookies. The numbers must do there.
        if oldest not in self._replica.nodes and self._drop(oldest) and self.sealed:
            self._cookies.renew()

    def _drop(self, node_id: NodeId) -> bool:
        """Forget all about a sender but its highest number. Returns false if it was not remembered."""
        sender = self._senders.pop(node_id, None)
        if sender is None:
            return False
        self._has_dropped = True
        self._dropped_numbers[node_id] = sender.highest
        if len(self._dropped_numbers) > UNKNOWN_SENDERS:
            del self._dropped_numbers[next(iter(self._dropped_numbers))]
        return True


def _ping_number(message: Message) -> int:
    """The number of the ping in a datagram, 0 without one."""
    return next((each.number for each in message.sections if isinstance(each, Ping)), 0)
