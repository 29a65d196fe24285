"""Asks several nodes which nodes they miss, and can tell them that some have exited. Performs no I/O.

    survey --Ping to WILDCARD_ID-->  node
    survey <--Cookie---              node
    survey --Proof, AskAbsent-->     node    repeated for each page, and until the exits have taken effect
    survey <--FoundingState, Absent- node

Like an `Observer`, a survey sends no register, so it never becomes a member or a voter.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import NODE_ID_BYTES, WILDCARD_ID, Address, NodeId, Peer, Random
from gossipgroups.protocol.quorum.answers import awaited_in, pack_hosts
from gossipgroups.protocol.quorum.standing import SeedHosts
from gossipgroups.protocol.swim.probe import Numbers
from gossipgroups.protocol.wire.codec import pack_section, unpack_payload
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.messages import (
    MAX_EXITED,
    NO_COOKIE,
    Absent,
    Absentee,
    AskAbsent,
    Cookie,
    ForgetHosts,
    FoundingState,
    Ping,
    Proof,
)
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import Seal


@dataclass(slots=True)
class _Question:
    peer: Peer
    untold: list[NodeId]
    """The exits that the node has yet to hear of, or still lists. A request carries the first few."""
    cookie: bytes | None = None
    listed: list[Absentee] = field(default_factory=list)
    """The entries of the pages so far."""

    @property
    def after(self) -> bytes:
        """Where the next page begins."""
        return self.listed[-1].node_id if self.listed else b""


class Survey:
    """One round of questions to `peers`. Each is also told that the nodes in `exited` have exited.

    Likewise, it is told that the listed hosts in `down` run no node.
    """

    def __init__(
        self,
        seal: Seal,
        random: Random,
        peers: Iterable[Peer],
        exited: Collection[NodeId] = (),
        down: Collection[str] = (),
    ) -> None:
        self.answers: dict[NodeId, Absent] = {}
        """Each node's latest complete answer, with the entries of all its pages."""
        self.awaited: dict[NodeId, SeedHosts | None] = {}
        """The listed hosts that each node's jobs wait for."""
        self.running: set[NodeId] = set()
        """The nodes that have replied at all. Those of every release do."""
        self._me = NodeId(random.randbytes(NODE_ID_BYTES))
        self._seal = seal
        self._outbox = Outbox(self._me, seal)
        self._numbers = Numbers(random)
        self._exited = frozenset(exited)
        self._down = frozenset(down)
        self._open = {peer.node_id: _Question(peer, sorted(exited)) for peer in peers}
        self._is_retry = False

    @property
    def unfinished(self) -> Collection[NodeId]:
        """The nodes that have not answered, or still wait for a node or host that is down."""
        return self._open.keys()

    def ask(self) -> None:
        """Start or repeat the open questions. Call `datagrams` for the output."""
        for question in self._open.values():
            self._send(question)
        self._is_retry = True

    def datagrams(self) -> list[tuple[bytes, Address]]:
        """Return the datagrams to send."""
        return self._outbox.drain(lambda room: [], lambda peer: b"")

    def receive(self, datagram_untrusted: bytes, now: float) -> None:
        """Process a datagram. Raises `BadPacket`."""
        packed, payload = self._seal.open(datagram_untrusted)
        header = unpack_header(packed)
        if header.receiver != self._me:
            raise BadPacket("for another")
        for section in unpack_payload(payload):
            if (question := self._open.get(header.sender)) is None:
                return
            self.running.add(header.sender)
            if isinstance(section, Cookie):
                is_first, question.cookie = question.cookie is None, section.cookie
                if is_first:  # a node that refuses every cookie must not cause a flood
                    self._send(question)
            elif isinstance(section, FoundingState):
                self.awaited[header.sender] = awaited_in(section)
            elif isinstance(section, Absent) and section.after == question.after:
                self._on_page(question, section)

    def _on_page(self, question: _Question, page: Absent) -> None:
        question.listed += page.absentees
        if page.has_more and page.absentees:
            self._send(question)
            return
        listed, question.listed = question.listed, []
        self.answers[question.peer.node_id] = page._replace(absentees=listed)
        unsent = question.untold[MAX_EXITED:]
        remaining = self._exited.intersection(entry.node_id for entry in listed)
        question.untold = unsent + sorted(remaining.difference(unsent))
        if not (question.untold or self._untold_hosts(question)):
            del self._open[question.peer.node_id]

    def _untold_hosts(self, question: _Question) -> list[str]:
        """Return the hosts that are down, and for which a node has last said that it waits."""
        awaited = self.awaited.get(question.peer.node_id)
        return [] if awaited is None else sorted(self._down.intersection(awaited.silent))

    def _send(self, question: _Question) -> None:
        if question.cookie is None:
            peer = Peer(WILDCARD_ID, question.peer.address)
            sections = [pack_section(Proof(NO_COOKIE)), pack_section(Ping(self._numbers.draw(), 0, 0))]
        else:
            peer = question.peer
            request = AskAbsent(question.after, has_jobs=0, exited=question.untold[:MAX_EXITED])
            sections = [pack_section(Proof(question.cookie)), pack_section(request)]
            if hosts := self._untold_hosts(question):
                sections.insert(1, pack_section(ForgetHosts(pack_hosts(hosts))))
        self._outbox.add_together(peer, sections)
        if self._is_retry:  # a rotation may not have reached that node
            self._outbox.add_under_other_keys(peer, *sections)
