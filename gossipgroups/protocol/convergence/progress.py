"""The state of the rounds of convergence, which the tracker writes and the poller reads."""

from dataclasses import dataclass
from math import inf

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.spanning import SpanningTree, tree_of
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.wire.messages import ROOT, WHOLE, Scope


@dataclass(eq=False, repr=False, slots=True)
class ScopeProgress:
    """The convergence state of one scope."""

    digest: int = 0
    """The digest of this node's view."""
    stamp: int = 0
    bits: int = 0
    view_digest: int = 0
    """The view digest that the bitmap refers to."""
    live: int = 0
    """The live set digest that the bitmap refers to."""
    follows_root: bool = False
    """Whether the entry travels along the root scope's tree instead of its own."""
    is_initial: bool = False
    """Whether this node received the view on joining, and sends no entry until the root scope has converged.

    A new node usually joins a group next. An entry for the view without its member would raise the stamps of
    some peers, and all others would then have to acknowledge the join twice.
    """
    sent_up: bool = False
    sent_down: bool = False
    """Whether the entry for this stamp was sent to the parent and to the children, respectively."""
    retry_at: float = 0.0
    """When to poll peers."""
    wait: float = 0.0
    is_used: bool = True
    """Whether this stamp has been sent or has converged.

    An unused stamp is reused for the next view, so that a burst of changes leaves all nodes with equal
    stamps.
    """
    paused_until: float = 0.0
    """The time until which further changes are expected."""
    losses_until: float = -inf
    """If the loss of a node began this round, the time by which the other confirmed suspects will be dead."""
    opened_at: float = 0.0
    restarts: int = 0
    """How often the round was restarted since the scope opened, apart from the burst that opened it."""


class Rounds:
    """The progress of every scope, and bitmaps over the current live set."""

    def __init__(self, me: NodeId, live: LiveSet, together: int) -> None:
        self._me = me
        self._live = live
        self._together = together
        self._index: int | None = None
        self._index_version = -1
        """The version of the live set for which `_index` is cached."""
        self.scopes: dict[Scope, ScopeProgress] = {ROOT: ScopeProgress(), WHOLE: ScopeProgress()}
        self.open: dict[Scope, None] = {}
        """Scopes that have not converged, or whose bitmap changed afterwards."""
        self.is_separated: bool = False
        """Whether groups converge on their own, because the shared scopes keep restarting."""
        self.last_required: int = 0
        """Bitmap of the nodes whose acknowledgement was required at the last check."""

    @property
    def has_many_open(self) -> bool:
        """Whether enough scopes are open to track them together as `WHOLE`."""
        others = len(self.open) - 1 if WHOLE in self.open else len(self.open)
        return others > self._together

    def index(self) -> int | None:
        """Return this node's index in the live set, or `None` after it has left."""
        if self._index_version != self._live.version:
            self._index, self._index_version = self._live.index(self._me), self._live.version
        return self._index

    def own_bit(self) -> int:
        """Return this node's bit, or 0 after it has left."""
        index = self.index()
        return 0 if index is None else 1 << index

    def all_bits(self) -> int:
        """Return a bitmap of all live nodes."""
        return (1 << len(self._live.ids)) - 1

    def required_bits(self) -> int:
        """Return a bitmap of the nodes that must acknowledge a view, which excludes suspects."""
        return self.all_bits() & ~self._live.suspect_mask()

    def tree(self, progress: ScopeProgress) -> SpanningTree:
        """Return the tree along which a scope's entries travel."""
        return tree_of(self._live, (self.scopes[ROOT] if progress.follows_root else progress).digest)
