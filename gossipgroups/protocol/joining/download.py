"""Fetches the cluster's state in rounds, and completes the join.

A round is a greeting, the reply with registers and hashes, and the ack behind it. The ack carries the peer's
digest. It is judged at the end of the turn, once the registers that came with it have been merged.

After the first ack, a long download continues with that seed alone. In a large cluster (`NODES_FOR_SOURCES`),
a node that has received half a full reply continues from one random peer. It returns to the seeds after
`Config.join_retry` without progress, and tries at most `MAX_SOURCES` peers.

A download moves about 20 to 40 kB per round trip. On a link of at least 256 kbit/s, downloading a state of
over 40 kB transfers at most 2.5 times its size. A smaller state comes from up to two seeds at once.
"""

from collections.abc import Callable
from typing import NamedTuple

from gossipgroups.config import Config
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import WILDCARD_ID, Address, NodeId, Peer
from gossipgroups.protocol.joining.catch_up import CatchUp
from gossipgroups.protocol.joining.greetings import Greetings
from gossipgroups.protocol.joining.phases import Input, Phase, StartPhase
from gossipgroups.protocol.joining.seed_rounds import SeedRounds
from gossipgroups.protocol.joining.seeds import SeedList
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.wire.messages import Hashes

MAX_SOURCES = 3
"""Peers that a download tries before it stays with the seeds, which may be the only reachable nodes."""


class _RoundAck(NamedTuple):
    """The ack that ends a round."""

    sender: NodeId
    digest: int
    pinged_at: float


class Sources:
    """The random peer that supplies the bulk of a long download.

    The seeds alone cannot serve all the nodes that a large deployment starts. The peer never completes the
    join, because it may lack part of the state, or be another process at a known address.
    """

    def __init__(self) -> None:
        self.current: Address | None = None
        self._seeds: list[Peer] = []
        """The nodes to return to."""
        self._tried = 0

    @property
    def needs_another(self) -> bool:
        """Whether the caller should `choose` a peer."""
        return self.current is None and self._tried < MAX_SOURCES

    def choose(self, address: Address, seeds: list[Peer]) -> list[Peer]:
        """Continue with this address instead of `seeds`. Returns the next contact, which fetches a cookie."""
        self.current, self._seeds = address, seeds
        self._tried += 1
        return [Peer(WILDCARD_ID, address)]

    def leave(self) -> list[Peer]:
        """Stop using the current peer, and return the seeds that it replaced."""
        self.current = None
        return list(self._seeds)


class Download:
    """One node's download. Times are in seconds on the node's clock."""

    def __init__(
        self,
        replica: Replica,
        live: LiveSet,
        start: StartPhase,
        seeds: SeedList,
        seed_rounds: SeedRounds,
        greetings: Greetings,
        config: Config,
        sample_peers: Callable[[], list[NodeId]],
    ) -> None:
        self._replica = replica
        self._live = live
        self._start = start
        self._seeds = seeds
        self._seed_rounds = seed_rounds
        self._greetings = greetings
        self._config = config
        self._sample_peers = sample_peers
        self._catch_up = CatchUp(replica, start, config.repair_datagrams)
        self._sources = Sources()
        self._ack: _RoundAck | None = None
        """The ack to judge at the end of this turn."""

    @property
    def has_state(self) -> bool:
        """Whether this node has joined, or only a flood of changes keeps it from joining."""
        return self._start.has_joined or self._catch_up.has_state

    @property
    def is_partial(self) -> bool:
        """Whether a live node had much more to send, and the download has not ended since."""
        source = self._catch_up.backlog_at
        return source is not None and source in self._live and not self._catch_up.has_state

    @property
    def loses_large_datagrams(self) -> bool:
        """Whether the peers' small datagrams arrive, but those of full size do not."""
        return self._catch_up.path.loses_large_datagrams

    def hurry(self) -> None:
        """Check the path from now on, because the download is about to be given up."""
        self._catch_up.is_failing = True

    def asks_for_padding(self, peer: NodeId) -> bool:
        """Return whether the greeting that is being sent to a peer must include `AskPadding`."""
        return self._catch_up.asks_for_padding(peer)

    def on_padding(self, sender: NodeId) -> None:
        """Record a full-size datagram."""
        self._catch_up.path.on_padding(sender)

    def on_digest_match(self, sender: NodeId) -> None:
        """Record an ack with the local digest. Repairs may have finished a download whose rounds stopped."""
        if sender == self._catch_up.backlog_at:
            self._catch_up.backlog_at = None

    def on_request(self) -> None:
        """Record that this turn's greetings are being sent."""
        self._catch_up.requested_digest = self._replica.digest

    def on_seed_round(self) -> None:
        """Return to the seeds, because no reply is arriving. If they have failed, ask live nodes too."""
        self._sources.leave()
        if not self._start.has_joined and self._seeds.have_failed:
            self._greetings.queued += [self._replica.nodes[node_id].peer for node_id in self._sample_peers()]

    def on_reply(
        self, sender: NodeId, now: float, hashes_untrusted: Hashes | None, *, is_short: bool
    ) -> None:
        """Record that a node has sent registers or hashes before this node has joined."""
        self._catch_up.on_reply(sender, hashes_untrusted)
        # A short repair either ends a reply or is unrelated to it. A busy seed sends unrelated repairs
        # continuously, which would postpone the retry of a lost request for ever.
        if not is_short and self._greetings.may_be_replying(sender):
            self._note_progress(now)

    def on_ack(self, peer: Peer, digest: int, pinged_at: float) -> None:
        """Handle an ack during the join. Its sender is greeted again, unless `end_turn` cancels that."""
        if not self._is_eligible(peer.address):
            return
        self._ack = _RoundAck(peer.node_id, digest, pinged_at)
        self._greetings.queued = [peer]
        if self._start.phase is Phase.DOWNLOADING:
            # Each other ack or cookie would start another series of requests for the same registers.
            self._greetings.abandon_others()

    def end_turn(self, now: float, *, is_verifying: bool) -> bool:
        """Judge this turn's ack, if any. Return true if it has completed the join.

        `is_verifying` is whether some of the received registers still await a check (`Hearsay`).
        """
        start = self._start
        if start.phase is Phase.GREETING and len(self._replica.by_hash) > 1:
            start.on(Input.STATE_ARRIVED)
        if self._ack is None:
            return False
        ack, self._ack = self._ack, None
        is_from_source = self._sources.current is not None
        has_caught_up = self._end_round(ack, now, is_verifying=is_verifying)
        if is_from_source:
            if start.phase is not Phase.DOWNLOADING:
                self._greetings.queued = self._sources.leave()  # only a seed may complete the join
            return False
        if has_caught_up:
            start.on(Input.CAUGHT_UP)
            self._catch_up = CatchUp(self._replica, start, self._config.repair_datagrams)  # frees its hashes
            self._greetings.queued = []
        return has_caught_up

    def _end_round(self, ack: _RoundAck, now: float, *, is_verifying: bool) -> bool:
        """Decide whom to ask next, and return whether this node has caught up with the ack's sender."""
        catch_up = self._catch_up
        catch_up.on_ack(ack.sender)
        if now - ack.pinged_at > self._greetings.round_trip + self._config.probe_timeout_min:
            catch_up.is_link_slow = True
        # A peer that matched the request sends no reply, and gossip may have changed the local digest since.
        if ack.digest in (self._replica.digest, catch_up.requested_digest):
            return True
        if is_verifying or catch_up.unserved > 1:
            # Asking again now would not help, so the next round of seed pings continues.
            self._greetings.queued = []
            return False
        if catch_up.unserved == 1:
            return False  # a single reply may have been lost or overtaken, so ask again
        catch_up.count_reply(ack.sender)
        self._note_progress(now)
        self._relieve_seeds()
        return catch_up.is_complete

    def _relieve_seeds(self) -> None:
        """Continue a long download in a large cluster from a random peer."""
        may_switch = self._start.phase is Phase.DOWNLOADING and self._sources.needs_another
        if not (may_switch and self._catch_up.burdens_seeds(len(self._live))):
            return
        if peers := self._sample_peers():
            address = self._replica.nodes[peers[0]].address
            self._greetings.queued = self._sources.choose(address, self._greetings.queued)

    def _is_eligible(self, address: Address) -> bool:
        """Return whether an ack from `address` ends a round.

        An arbitrary peer is unsuitable, because it may be joining too and lack the same part of the state.
        """
        if self._sources.current is not None:
            return address == self._sources.current
        if not self._seeds.answered or self._seeds.have_failed:
            return True  # no better peer is available
        return address in self._seeds.answered

    def _note_progress(self, now: float) -> None:
        self._greetings.expect_reply(now)
        if self._start.is_hidden:
            # Retry without backoff when the reply ends, because a full queue drops the ack behind it.
            self._seed_rounds.skip_delay(now)
