"""Finds out which views are settled: all nodes that this one takes to be alive have had the same view.

Applications are told that such a change has *converged*.

This is done for each scope: a group, the root, or everything at once. A node keeps a bitmap over its sorted
live ids, and a stamp. The bits say which nodes have held the view at this stamp. D is the digest of this
node's view of the scope, and L that of its live set.

    D or L changes                      stamp + 1, and only this node's own bit
    an entry with the same D and L      its stamp is higher: take its bits over, and add the own one
                                        its stamp is equal: add its bits
                                        its stamp is lower: ignore it
    an entry with another D or L        keep it for a moment, as D and L may become the same; at most repair
    D and L change, and change back     nothing, if this was between two comparisons
    all nodes held *alive*              the scope is settled
    have their bits

So at one stamp a node holds only one D and L, and a bit never counts for another view.

The bits travel up and down a tree (`spanning.py`). A node that has waited too long asks others. It first asks
nodes below it whose bits are missing. If there are none, it asks its parent, whose bits may have been lost.
Later it also asks nodes at random.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf

from gossipgroups.config import Config
from gossipgroups.protocol.convergence.early import EarlyBits, joined
from gossipgroups.protocol.ids import NodeId, Random
from gossipgroups.protocol.registers import MAX_COUNTER
from gossipgroups.protocol.spanning import HOPS, SpanningTree, tree_of
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.wire.messages import ROOT, WHOLE, Entry, Scope

IMPATIENCE = 0.1
"""How long a node waits before it asks for bits from below, as a share of the other waits."""
ASKED = 3
"""How many nodes below are asked at once for missing bits."""
RETRY_GROWTH = 1.4
"""Each wait before asking again, as a multiple of the one before."""
LONGEST_RETRY = 10
"""The longest wait before asking again, as a multiple of the first."""


@dataclass(slots=True)
class Settlement:
    """How far one scope has settled."""

    digest: int = 0
    """The digest of this node's view."""
    stamp: int = 0
    bits: int = 0
    held: int = 0
    """The digest of the view that the bits are about."""
    live: int = 0
    """The digest of the live set that the bits are about."""
    told_up: bool = False
    told_down: bool = False
    """Whether the parent, and the children, were sent the entry at this stamp."""
    retry_at: float = 0.0
    """When to ask other nodes."""
    wait: float = 0.0
    is_used: bool = True
    """Whether an entry with this stamp was sent, or the scope has settled at it. If not, the next view gets
    the same stamp, so that a burst of changes leaves all nodes at equal stamps."""
    paused_until: float = 0.0
    """Until when more changes are on their way."""


class Convergence:
    """All scopes of one node. The caller reports changes, and sends and receives the entries."""

    __slots__ = (
        *("_config", "_dirty", "_early", "_live", "_me", "_paced_until", "_random", "_required_before"),
        *("_scopes", "_seen", "_unchecked", "lag", "open"),
    )

    def __init__(self, me: NodeId, live: LiveSet, config: Config, random: Random) -> None:
        self._me = me
        self._live = live
        self._config = config
        self._random = random
        self._scopes: dict[Scope, Settlement] = {ROOT: Settlement(), WHOLE: Settlement()}
        self._seen: tuple[int, int | None] = (-1, None)
        """A version of the live set, and this node's own place in it."""
        self._early = EarlyBits(config.settle_retry)
        self._dirty: dict[Scope, None] = {}
        """Scopes whose entries may have to be sent."""
        self._paced_until = 0.0
        """Until when no entry is sent at a new stamp."""
        self.lag: float = 0.0
        """How long a datagram may wait in a socket. The caller sets it."""
        self.open: dict[Scope, None] = {}
        """Scopes that are not settled, or whose bits have changed since."""
        self._unchecked: dict[Scope, None] = {}
        """Open scopes that may be closed by now. To look at all open scopes after each change would take
        longest of all when thousands of groups change at once."""
        self._required_before = 0
        """The nodes that had to hold a view when `settled` was called last."""

    def __getitem__(self, scope: Scope) -> Settlement:
        return self._scopes[scope]

    def add(self, group: str) -> None:
        """Add the scope of a group, or look at it again, as the group was created or deleted."""
        self._scopes.setdefault(group, Settlement())
        if group in self.open:
            self._unchecked[group] = None

    def look_again(self) -> None:
        """Look at all open scopes: when the root is reported, some have waited for it, or follow from it."""
        self._unchecked = dict(self.open)

    def forget(self, group: str) -> None:
        """Drop the scope of a group."""
        if group in self._scopes:
            self._scopes[WHOLE].digest ^= self._scopes.pop(group).digest
            self.open.pop(group, None)
            self._unchecked.pop(group, None)
            self._dirty.pop(group, None)

    def update(self, scope: Scope, digest: int, now: float) -> bool:
        """Set the digest of this node's view of a scope. Returns whether it has changed."""
        settlement = self._scopes.get(scope)
        if digest == (0 if settlement is None else settlement.digest):
            return False  # also for a group that was just forgotten: it would be kept for ever
        if settlement is None:
            settlement = self._scopes[scope] = Settlement()
        whole = self._scopes[WHOLE]
        whole.digest ^= settlement.digest ^ digest
        settlement.digest = digest
        self._restart(scope, now)
        self._restart(WHOLE, now, press=WHOLE in self.open)
        return True

    def pause(self, group: str, until: float, now: float) -> None:
        """Send no entry about a new view of a group before this time, as more changes are on their way."""
        for scope in (group, WHOLE):
            if scope in self._scopes:  # the group itself may not be known yet
                self._scopes[scope].paused_until = until
                if scope in self.open:
                    self._press(scope, now)

    def live_changed(self, unreported: Iterable[Scope], now: float) -> None:
        """Begin anew for scopes that are open or not reported yet, as the live set has changed."""
        for scope in dict.fromkeys((ROOT, *self.open, *unreported)):
            self._restart(scope, now)
        self._restart(WHOLE, now, press=WHOLE in self.open)

    def hear(self, live: int, entry: Entry, now: float) -> bool | None:
        """Handle an entry. Returns `None` if its view is another, or else whether this node knows more."""
        settlement = self._scopes.get(entry.scope)
        bits = int.from_bytes(entry.bits, "big")
        if settlement is None or live != self._live.digest or entry.digest != settlement.digest:
            self._early.keep((entry.scope, entry.digest, live), entry.stamp, bits, now)
            return None
        if settlement.live != live:
            self._restart(entry.scope, now, press=False)
        bits &= self._all()
        if self._take(settlement, entry.stamp, bits):
            self._press(entry.scope, now)
        return entry.stamp < settlement.stamp or bool(settlement.bits & ~bits)

    def settled(self, waits: Callable[[Scope], bool] = lambda scope: False) -> list[Scope]:
        """Close the open scopes that are complete, but for those that `waits` holds back.

        Returns them, the root first.
        """
        if not self.open:
            return []
        required = self._required()
        if required != self._required_before:
            self._required_before = required
            self._unchecked = dict(self.open)
        done = [scope for scope in self._unchecked if self._is_complete(scope) and not waits(scope)]
        if not done:
            return []
        self._dirty.update(dict.fromkeys(done))
        if WHOLE in done:
            done = list(self.open)  # `WHOLE` covers all of them, and the others hear of it alone
        for scope in done:
            self._close(scope)
        if ROOT in done:
            self.look_again()  # the caller reports it now
        return sorted(done, key=lambda scope: (isinstance(scope, str), scope))

    def close_implied(self, is_implied: Callable[[Scope], bool]) -> list[Scope]:
        """Close scopes whose view follows from the root, once the root has settled.

        Returns those that were open. Call this after `settled`: neither looks again at scopes that stay open,
        until something changes.
        """
        done = [] if ROOT in self.open else [scope for scope in self._unchecked if is_implied(scope)]
        for scope in done:
            self._close(scope)
        self._unchecked = {}
        return done

    @property
    def quiet(self) -> bool:
        """Whether there is nothing to send and nothing to ask for."""
        return not (self._dirty or self.open)

    def is_settled(self, scope: Scope) -> bool:
        """Whether a scope is not open."""
        return scope not in self.open

    def pushes(self, now: float) -> Iterable[tuple[NodeId, list[Entry]]]:
        """The entries that are due to go up or down the tree, by the node that gets them."""
        if not self._dirty:
            return ()
        size = len(self._live.ids)
        place = self._place()
        if place is None or size < 2:
            self._dirty.clear()
            return ()
        together = self._together(now)
        targets: dict[NodeId, list[Entry]] = {}
        held_back: dict[Scope, None] = {}
        is_paced = now < self._paced_until
        for scope in self._dirty:
            settlement = self._scopes[scope]
            if settlement.live != self._live.digest:
                continue  # settled and reported under an earlier live set
            if together and scope in self.open and scope is not WHOLE:
                continue
            # Wait a little with new stamps, so that a burst of changes settles together.
            waits = is_paced or now < settlement.paused_until
            if waits and not (settlement.told_up or settlement.told_down):
                held_back[scope] = None
                continue
            if places := self._whom_to_tell(settlement, place):
                entry = self.entry(scope)
                for target in places:
                    targets.setdefault(self._live.ids[target], []).append(entry)
        if targets and not (is_paced and held_back):
            self._paced_until = now + self._config.settle_pace + self.lag
        self._dirty = held_back
        return targets.items()

    def asks(self, now: float) -> Iterable[tuple[NodeId, list[Entry]]]:
        """The entries of scopes that have waited too long, by the node to ask about them."""
        if not self.open:
            return ()
        self._together(now)
        targets: dict[NodeId, list[Entry]] = {}
        late = [scope for scope in self._asked_about() if self._ask_at(scope) <= now]
        for scope in sorted(late, key=str):
            settlement = self._scopes[scope]
            first = settlement.wait <= self._config.settle_retry
            settlement.wait = min(settlement.wait * RETRY_GROWTH, self._config.settle_retry * LONGEST_RETRY)
            wait = settlement.wait * (0.75 + self._random.random() / 2)
            settlement.retry_at = now + wait * self._patience(settlement)
            for target in self._whom_to_ask(settlement, first):
                targets.setdefault(target, []).append(self.entry(scope))
        return targets.items()

    def entry(self, scope: Scope) -> Entry:
        """What this node knows of a scope, as it is sent."""
        settlement = self._scopes[scope]
        settlement.is_used = True
        width = (len(self._live.ids) + 7) // 8
        return Entry(scope, settlement.stamp, settlement.digest, settlement.bits.to_bytes(width, "big"))

    @property
    def deadline(self) -> float:
        """When something is due even if no datagram comes; infinity when nothing is."""
        if self.quiet:
            return inf
        due = inf
        for scope in self._dirty:
            due = min(due, max(self._paced_until, self._scopes[scope].paused_until))
        for scope in self._asked_about():
            due = min(due, self._ask_at(scope))
        return due

    def _ask_at(self, scope: Scope) -> float:
        """When to ask for the missing holders of a scope. Until then, word of them may be on its way."""
        return self._scopes[scope].retry_at + HOPS * self.lag

    @property
    def _crowded(self) -> bool:
        """Whether so many scopes are open that they settle as one."""
        return len(self.open) - (WHOLE in self.open) > self._config.settle_together

    def _together(self, now: float) -> bool:
        """Whether many open scopes settle as one. If so, opens `WHOLE`."""
        is_crowded = self._crowded
        if is_crowded and WHOLE not in self.open:
            self._press(WHOLE, now)
        return is_crowded

    def _asked_about(self) -> Iterable[Scope]:
        return (WHOLE,) if WHOLE in self.open and self._crowded else self.open

    def _restart(self, scope: Scope, now: float, press: bool = True) -> None:
        """Begin anew with this node's own bit, if the bits are about another view or live set."""
        settlement = self._scopes[scope]
        if (settlement.held, settlement.live) != (settlement.digest, self._live.digest):
            settlement.held, settlement.live = settlement.digest, self._live.digest
            if settlement.is_used:
                settlement.stamp = min(settlement.stamp + 1, MAX_COUNTER)
            settlement.is_used = False
            settlement.bits = self._own()
            settlement.told_up = settlement.told_down = False
            if early := self._early.take((scope, settlement.digest, settlement.live), now):
                self._take(settlement, *early)
        if press:
            self._press(scope, now)

    def _take(self, settlement: Settlement, stamp: int, bits: int) -> bool:
        """Add received bits about this node's own view. Returns whether any was new."""
        before = settlement.stamp, settlement.bits
        settlement.stamp, bits = joined(*before, stamp, bits)
        settlement.bits = bits & self._all() | self._own()
        if settlement.stamp > before[0]:
            settlement.told_up = settlement.told_down = False
        return before != (settlement.stamp, settlement.bits)

    def _press(self, scope: Scope, now: float) -> None:
        """Open a scope, and begin its waits anew."""
        settlement = self._scopes[scope]
        self.open[scope] = self._unchecked[scope] = None
        settlement.wait = self._config.settle_retry
        begin = max(now, settlement.paused_until)
        settlement.retry_at = begin + settlement.wait * self._patience(settlement)
        self._dirty[scope] = None

    def _close(self, scope: Scope) -> None:
        """Note that a scope has settled."""
        del self.open[scope]
        if not self.open:
            self.open.clear()  # an emptied dict is still as slow to iterate over as the full one was
        self._unchecked.pop(scope, None)
        self._scopes[scope].is_used = True

    def _place(self) -> int | None:
        """This node's own place; `None` once it has left."""
        if self._seen[0] != self._live.version:
            self._seen = (self._live.version, self._live.place(self._me))
        return self._seen[1]

    def _own(self) -> int:
        """This node's own bit; 0 once it has left."""
        place = self._place()
        return 0 if place is None else 1 << place

    def _all(self) -> int:
        return (1 << len(self._live.ids)) - 1

    def _required(self) -> int:
        """The bits of all nodes that must hold a view. Suspects need not."""
        return self._all() & ~self._live.suspect_mask()

    def _is_complete(self, scope: Scope) -> bool:
        return self._complete(self._scopes[scope], self._required_before)

    def _complete(self, settlement: Settlement, required: int) -> bool:
        return settlement.live == self._live.digest and settlement.bits & required == required

    def _tree(self, settlement: Settlement) -> SpanningTree:
        return tree_of(self._live, settlement.digest)

    def _whom_to_tell(self, settlement: Settlement, place: int) -> list[int]:
        """The places that get the entry now. Each gets it once at each stamp."""
        tree = self._tree(settlement)
        targets: list[int] = []
        if not settlement.told_up and not tree.below(place) & ~settlement.bits:
            settlement.told_up = True
            parent = tree.parent(place)
            targets += [] if parent is None else [parent]
        if not settlement.told_down and self._complete(settlement, self._required()):
            settlement.told_down = True
            targets += tree.children(place)
        return targets

    def _patience(self, settlement: Settlement) -> float:
        """The factor for the wait before this node asks.

        A node that lacks bits from below asks first, because the nodes above wait for it.
        """
        place = self._place()
        lacks = place is not None and self._tree(settlement).below(place) & ~settlement.bits
        return IMPATIENCE if lacks else 1.0

    def _whom_to_ask(self, settlement: Settlement, first: bool) -> list[NodeId]:
        ids = self._live.ids
        place = self._place()
        asked: list[int] = []
        if place is not None and len(ids) > 1:
            tree = self._tree(settlement)
            missing = tree.below(place) & ~settlement.bits
            parent = tree.parent(place)
            if missing:
                asked += self._some_of(missing, ASKED)
            elif parent is not None:
                asked.append(parent)
        if not first or not asked:
            others = self._all() & ~self._own()
            asked += self._some_of(others, 1) + self._some_of(others & ~settlement.bits, 1)
        return [ids[each] for each in dict.fromkeys(asked)]

    def _some_of(self, mask: int, count: int) -> list[int]:
        """Up to `count` of the places in a bitmap, at random."""
        places = [place for place in range(mask.bit_length()) if mask >> place & 1]
        return [places.pop(self._random.randrange(len(places))) for _ in range(min(count, len(places)))]
