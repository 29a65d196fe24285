"""Connects the asker and the answerer to the node's turns.

Times are in caller time, not node time, because a call's timeout must include stalls of the process.
"""

from collections.abc import Callable, Iterable
from math import inf

from gossipgroups.config import Config
from gossipgroups.protocol.ids import NodeId, Peer
from gossipgroups.protocol.messaging.answerer import Answerer, Incoming
from gossipgroups.protocol.messaging.asker import Asker
from gossipgroups.protocol.messaging.call import GroupAsk
from gossipgroups.protocol.state import State
from gossipgroups.protocol.stats import Stats
from gossipgroups.protocol.wire.codec import pack_section
from gossipgroups.protocol.wire.messages import Answer, Ask, Cookie, Section


class Messenger:
    """One node's requests and replies. After `ask` or `reply`, the caller must run a turn."""

    def __init__(
        self,
        state: State,
        stats: Stats,
        min_timeout: Callable[[], float],
        config: Config,
        cut_off_since: Callable[[NodeId], float | None],
    ) -> None:
        self.asker: Asker = Asker(state, stats, self._transmit, min_timeout, config, cut_off_since)
        self.answerer: Answerer = Answerer(state, stats, self._transmit)
        self.deadline: float = inf
        """When `step` must be called at the latest. While it is infinite, `step` has nothing to do."""
        self._me = state.me
        self._received: list[tuple[Peer, Section]] = []
        self._outgoing: list[tuple[Peer, bytes]] = []

    def ask(self, call: GroupAsk, to: Iterable[str] | None, now: float) -> None:
        """Start a call. It appears in `take_finished` exactly once. Raises `GroupNotCreated`."""
        self.asker.start(call, to, now)
        self.deadline = -inf

    def reply(self, request: Incoming, status: int, value: bytes = b"") -> None:
        """Answer a request from `take_incoming`."""
        self.answerer.reply(request, status, value)
        self.deadline = -inf

    def expect_returns(self, node_ids: frozenset[NodeId]) -> None:
        """Keep the requests to these dead nodes open, and end those to the others."""
        if self.asker.expect_returns(node_ids):
            self.deadline = -inf

    def take_finished(self) -> list[GroupAsk]:
        """Return the calls that have finished since the last call."""
        finished, self.asker.finished = self.asker.finished, []
        return finished

    def take_incoming(self) -> list[Incoming]:
        """Return the new requests since the last call."""
        incoming, self.answerer.incoming = self.answerer.incoming, []
        return incoming

    def receive(self, peer: Peer, section: Section) -> None:
        """Queue a section for the next `step`."""
        self._received.append((peer, section))
        self.deadline = -inf

    def step(self, now: float) -> list[tuple[Peer, bytes]]:
        """Process the received sections and the timers, and return the sections to send."""
        received, self._received = self._received, []
        for peer, section in received:
            if isinstance(section, Ask):
                self.answerer.on_ask(peer, section, now)
            elif isinstance(section, Answer):
                self.asker.on_answer(peer.node_id, section, now)
            elif isinstance(section, Cookie):
                self.asker.on_cookie(peer, section, now)
        deadline = min(self.answerer.step(now), self.asker.step(now))
        self.deadline = -inf if self._received else deadline
        outgoing, self._outgoing = self._outgoing, []
        return outgoing

    def _transmit(self, peer: Peer, section: Section) -> None:
        if peer.node_id == self._me:
            self.receive(peer, section)
        else:
            self._outgoing.append((peer, pack_section(section)))
