"""Decides when to poll for missing acknowledgements, and whom.

After a timeout, a node polls the children whose acknowledgements are missing, or else its parent. Later
retries poll any missing descendants, and random peers. In a large cluster, a round that began with the loss
of a node is not polled while other suspects are silent: each of their deaths restarts it, and views differ
until every node has verified that death.

Invariant: polling never changes a stamp or a bitmap, so it affects liveness but not safety.

**Timers.** A node polls its parent if a scope is still open `Config.settle_retry` after its last change. A
node that lacks acknowledgements from its descendants is blocking the cluster, so it polls them sooner
(`SUBTREE_RETRY_FACTOR`). Retries back off with a jitter of 25 %, and also go to one random live node and one
random missing node. A parent is also probed from the second retry, and a missing child from the fifth,
because suspects need not acknowledge.

The pause after the loss of a node applies from `tracker.MIN_NODES_TO_SKIP_POLLS` nodes. For up to
`capped_silent_timeout`, they send no `AckRequest` and probe no parent. Machines that are lost together
therefore tend to be reported together.
"""

from collections.abc import Iterable
from math import inf

from gossipgroups.config import Config
from gossipgroups.protocol.convergence.progress import Rounds, ScopeProgress
from gossipgroups.protocol.ids import NodeId, Random
from gossipgroups.protocol.spanning import HOPS, SpanningTree
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.wire.messages import WHOLE, Scope

SUBTREE_RETRY_FACTOR = 0.1
"""Delay before polling descendants, as a fraction of the normal retry delay."""
POLL_FANOUT = 3
"""Number of descendants polled concurrently for missing acknowledgements."""
RETRY_GROWTH = 1.4
"""Backoff factor between retries."""
MAX_RETRY_FACTOR = 10
"""Maximum retry delay, as a multiple of the initial delay."""
OVERDUE_FACTOR = 3
"""Retry delay, as a multiple of the initial delay, from which a silent child is overdue."""
MAX_LAGGARDS = 3
"""If more acknowledgements are missing, the local bitmap is probably what is behind."""
FULL_RATE_SCOPES = 64
"""If more scopes are polled, they back off further, so that a lasting fault costs no more than this many."""


class Poller:
    """Runs the retry timers of the open scopes."""

    def __init__(self, rounds: Rounds, live: LiveSet, config: Config, random: Random) -> None:
        self._rounds = rounds
        self._live = live
        self._config = config
        self._random = random
        self._scan_at = 0.0
        """When many separate scopes are next checked for due polls. Doing so in every turn is too slow."""
        self.lag: float = 0.0
        """Expected queueing delay in a socket, in seconds. Set by the caller."""
        self.uncombined: tuple[str, ...] = ()
        """Groups that send their own entries even while `WHOLE` stands for the others. Set by the caller."""
        self.max_wait: float = MAX_RETRY_FACTOR * config.settle_retry

    def reset_backoff(self, progress: ScopeProgress, now: float) -> None:
        """Start a scope's timer with the initial delay."""
        progress.wait = self._config.settle_retry
        begin = max(now, progress.paused_until)
        progress.retry_at = begin + progress.wait * self._retry_factor(progress)

    def set_lag(self, lag: float) -> None:
        """Allow for this queueing delay in a socket, in seconds."""
        self.lag = lag

    @property
    def deadline(self) -> float:
        """The time of the next poll, or infinity."""
        if self._is_scanning:
            return self._scan_at
        return min(map(self._poll_at, self._polled_scopes()), default=inf)

    def take_due(self, now: float) -> list[tuple[NodeId, Scope]]:
        """Return the peers to poll now, each with a scope, and back off."""
        due: list[tuple[NodeId, Scope]] = []
        late = self._late_scopes(now)
        if self._is_scanning and self._scan_at <= now:
            self._scan_at = now + self._config.settle_retry
        for scope in sorted(late, key=str):
            progress = self._rounds.scopes[scope]
            first = progress.wait <= self._config.settle_retry
            factor = max(1.0, len(self._rounds.open) / FULL_RATE_SCOPES) if isinstance(scope, str) else 1.0
            progress.wait = min(progress.wait * RETRY_GROWTH, factor * self.max_wait)
            wait = progress.wait * (0.75 + self._random.random() / 2)
            progress.retry_at = now + wait * self._retry_factor(progress)
            if self._expects_losses(progress, now):
                continue  # the timer still runs, so that silent children are probed
            due += [(target, scope) for target in self._poll_targets(progress, first)]
        return due

    def overdue_neighbours(self, now: float) -> list[NodeId]:
        """Return the tree neighbours that were polled in vain, and are due for another poll."""
        index = self._rounds.index() if self._rounds.open else None
        if index is None:
            return []
        overdue: dict[int, None] = {}
        for scope in self._late_scopes(now):
            progress = self._rounds.scopes[scope]
            if progress.wait > self._config.settle_retry:
                tree = self._rounds.tree(progress)
                parent = tree.parent(index)
                missing = [child for child in tree.children(index) if not progress.bits >> child & 1]
                if missing and progress.wait > OVERDUE_FACTOR * self._config.settle_retry:
                    overdue.update(dict.fromkeys(missing[:POLL_FANOUT]))
                elif not missing and parent is not None and not self._expects_losses(progress, now):
                    overdue[parent] = None
        return [self._live.ids[neighbour] for neighbour in overdue]

    def laggards(self, now: float) -> list[NodeId]:
        """Return the few nodes whose acknowledgements are all that a repeated poll, due now, still lacks.

        The statistic "awaited" names them. Missing acknowledgements count only if there are at most
        `MAX_LAGGARDS`, and they are at most half of the live set.
        """
        laggards, most = 0, min(MAX_LAGGARDS, len(self._live) // 2)
        for scope in self._late_scopes(now):
            progress = self._rounds.scopes[scope]
            missing = self._rounds.last_required & ~progress.bits
            if progress.wait > self._config.settle_retry and missing.bit_count() <= most:
                laggards |= missing
        return [self._live.ids[index] for index in range(laggards.bit_length()) if laggards >> index & 1]

    def _expects_losses(self, progress: ScopeProgress, now: float) -> bool:
        """Return whether a round began with the loss of a node, and another will probably restart it."""
        return now < progress.losses_until and self._live.silent > 0

    @property
    def _is_scanning(self) -> bool:
        return self._rounds.is_separated and self._rounds.has_many_open

    def _late_scopes(self, now: float) -> list[Scope]:
        """Return the scopes to poll now."""
        if self._is_scanning and now < self._scan_at:
            return []
        return [scope for scope in self._polled_scopes() if self._poll_at(scope) <= now]

    def _poll_at(self, scope: Scope) -> float:
        """Return when to poll for missing acknowledgements, allowing for those still in flight."""
        return self._rounds.scopes[scope].retry_at + HOPS * self.lag

    def _polled_scopes(self) -> Iterable[Scope]:
        is_combined = (
            WHOLE in self._rounds.open and self._rounds.has_many_open and not self._rounds.is_separated
        )
        if not is_combined:
            return self._rounds.open
        return [WHOLE, *(group for group in self.uncombined if group in self._rounds.open)]

    def _retry_factor(self, progress: ScopeProgress) -> float:
        """Return the retry delay factor. An incomplete subtree retries sooner, since it blocks the rest."""
        index = self._rounds.index()
        is_incomplete = index is not None and self._rounds.tree(progress).below(index) & ~progress.bits
        return SUBTREE_RETRY_FACTOR if is_incomplete else 1.0

    def _poll_targets(self, progress: ScopeProgress, first: bool) -> list[NodeId]:
        ids = self._live.ids
        index = self._rounds.index()
        targets: list[int] = []
        if index is not None and len(ids) > 1:
            tree = self._rounds.tree(progress)
            missing = tree.below(index) & ~progress.bits
            parent = tree.parent(index)
            if missing:
                children = missing & _children(tree, index) if first else 0
                targets += self._sample(children or missing, POLL_FANOUT)
            elif parent is not None:
                targets.append(parent)
        if not first or not targets:
            others = self._rounds.all_bits() & ~self._rounds.own_bit()
            targets += self._sample(others, 1) + self._sample(others & ~progress.bits, 1)
        return [ids[target] for target in dict.fromkeys(targets)]

    def _sample(self, mask: int, count: int) -> list[int]:
        """Return up to `count` random indices from a bitmap."""
        indices = [index for index in range(mask.bit_length()) if mask >> index & 1]
        return [indices.pop(self._random.randrange(len(indices))) for _ in range(min(count, len(indices)))]


def _children(tree: SpanningTree, index: int) -> int:
    """Return a bitmap of a node's children. They are polled first, because each answers for its subtree."""
    return sum(1 << child for child in tree.children(index))
