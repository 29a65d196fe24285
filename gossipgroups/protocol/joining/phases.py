"""The phases of a node's start, and what each permits.

Invariants:

- Once a node has stopped waiting for its seeds, it never waits or hides again. `JOINED` is final.
- A node starts to hide only if it holds no register but its own, so it owes no peer an acknowledgement.
- A hidden node would block a round of convergence, so a peer's `Acks` or `AckRequest` ends the hiding.

The leave is not a phase. It can occur in any of them, and its only record is the node's own register.

Every phase answers pings and repairs, and emits events. A closed port or a death report can still make a
hidden node probe or accuse a peer, and so reveal its register.

A `JOINED` node gossips repaired registers. A `NEW` or `UNJOINED` node does so only once an ack has matched
the local digest. A restarted seed therefore does not gossip the state that it downloads, unless a new node
reached that seed first.
"""

from enum import Enum, auto


class Phase(Enum):
    """How far a node's start has come."""

    NEW = auto()
    """It has had no seeds yet, and behaves like the first node of a cluster."""
    STARTING = auto()
    """It waits for a seed without hiding: before the first cookie, and again when the hiding has ended."""
    GREETING = auto()
    """It has asked for the state and offered its register, which the seed ignores if the state is large."""
    DOWNLOADING = auto()
    """The state is arriving. Its requests omit its register."""
    ANNOUNCING = auto()
    """It has nearly all of the state, and offers its register again."""
    UNJOINED = auto()
    """It has stopped waiting without having caught up. A first node may stay here for life."""
    MERGING = auto()
    """It was running without knowing of any other node, and is fetching the state from a seed."""
    JOINED = auto()
    """It has caught up, apart from changes still in flight."""


class Input(Enum):
    """What can change the phase."""

    SEEDS_KNOWN = auto()
    COOKIE_RECEIVED = auto()
    """A seed has replied to a node that knows no other node."""
    STATE_ARRIVED = auto()
    DOWNLOAD_ENDED = auto()
    """Little enough is left to download for the node to announce itself. It has not caught up yet."""
    ACK_RECEIVED = auto()
    EXPOSED = auto()
    """A peer's round of convergence includes this node, or it has to announce its leave."""
    WAIT_ENDED = auto()
    """The coordinator has opened, or `SeedWait` has given up on the seeds."""
    CAUGHT_UP = auto()


HIDDEN = frozenset((Phase.GREETING, Phase.DOWNLOADING, Phase.ANNOUNCING))
"""The node runs no failure detector timers, gossips nothing, and acknowledges no view."""
STARTING = HIDDEN | {Phase.STARTING}
"""The node marks its acks with `Joining`."""
FETCHING = STARTING | {Phase.MERGING}
"""The node verifies only `DOUBTFUL` registers (`hearsay.py`), and does not count new nodes as churn."""
WAITING = STARTING | {Phase.NEW}
"""An ack that is marked with `Joining` cannot complete the node's own join."""

TRANSITIONS: dict[Input, dict[Phase, Phase]] = {
    Input.SEEDS_KNOWN: {Phase.NEW: Phase.STARTING},
    Input.COOKIE_RECEIVED: {Phase.STARTING: Phase.GREETING, Phase.UNJOINED: Phase.MERGING},
    Input.STATE_ARRIVED: {Phase.GREETING: Phase.DOWNLOADING},
    Input.DOWNLOAD_ENDED: {Phase.DOWNLOADING: Phase.ANNOUNCING},
    Input.ACK_RECEIVED: {Phase.ANNOUNCING: Phase.STARTING},
    Input.EXPOSED: dict.fromkeys(HIDDEN, Phase.STARTING),
    Input.WAIT_ENDED: dict.fromkeys(WAITING, Phase.UNJOINED),
    Input.CAUGHT_UP: dict.fromkeys(Phase, Phase.JOINED),
}
"""Other inputs are ignored rather than refused, because datagrams arrive late, twice and out of order."""


class StartPhase:
    """One node's phase. The flags are derived from it and stored, because every turn reads them."""

    def __init__(self) -> None:
        self.phase: Phase = Phase.NEW
        self.is_waiting: bool = True
        self.is_starting: bool = False
        self.is_fetching: bool = False
        self.is_hidden: bool = False
        self.has_joined: bool = False

    def on(self, given: Input) -> None:
        """Make the transition for an input. Nothing else writes the phase or the flags."""
        phase = self.phase = TRANSITIONS[given].get(self.phase, self.phase)
        self.is_waiting, self.is_starting = phase in WAITING, phase in STARTING
        self.is_hidden, self.has_joined = phase in HIDDEN, phase is Phase.JOINED
        self.is_fetching = phase in FETCHING
