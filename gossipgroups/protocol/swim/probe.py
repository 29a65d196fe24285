"""Probe state: a direct ping, followed by indirect pings through relays (SWIM, section 3.1).

    DIRECT   --ack--------------------------> succeeded
    DIRECT   --timeout, or port closed------> INDIRECT   (ping requests go to relays)
    INDIRECT --ack--------------------------> succeeded
    INDIRECT --`until`----------------------> failed     (three ack timeouts, at most one period)

A probe only moves forward and completes once. `ACTIONS` gives the effect of each outcome.
"""

from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from gossipgroups.protocol.ids import Address, NodeId, Peer, Random
from gossipgroups.protocol.wire.messages import SILENT


class Purpose(Enum):
    """Why a node is probed."""

    ROUND = "periodic probe"
    CONFIRM = "confirm a suspicion"
    CHALLENGE = "claim one of its member ids"
    DEFEND = "defend a local member id"
    MOVE = "verify an address change"
    CONNECT = "verify its address before connecting"
    AWAITED = "its acknowledgement of a change is overdue"
    MASS_PROBE = "find the survivors of a mass failure"
    VERIFY_DEATH = "verify a death report"
    LAST_CALL = "its suspicion is about to expire"
    VOTE = "renew the lease of this node's jobs, or verify an address for a watch"


DIRECT_ONLY = (Purpose.VERIFY_DEATH, Purpose.LAST_CALL)
"""Purposes of probes that every node sends at about the same time, and that therefore cause no others."""


class Do(Enum):
    """An action on the outcome of a probe."""

    NOTHING = "only complete the probe"
    ANSWER = "tell the requester that the target is alive; any other end tells it the opposite"
    DROP_DEATH = "discard the death report"
    ACCEPT_DEATH = "accept the death report, without an indirect stage"
    EXTEND = "restart the suspect's timeout, because its refutation is on the way"
    ACCUSE = "suspect the target"
    ACCUSE_IF_NACKED = "suspect the target if a relay has nacked; otherwise the fault may be local"
    ACCUSE_AND_END = "suspect the target, and skip the wait for relays because an application is waiting"
    TIME_OUT = "act as on a timeout"


class Actions(NamedTuple):
    """What a probe does on each outcome."""

    ack: Do
    timeout: Do
    closed_port: Do


ACTIONS = {
    Purpose.ROUND:        Actions(Do.NOTHING,    Do.ACCUSE,           Do.ACCUSE),
    Purpose.CONFIRM:      Actions(Do.NOTHING,    Do.ACCUSE,           Do.ACCUSE),
    Purpose.CONNECT:      Actions(Do.NOTHING,    Do.ACCUSE,           Do.ACCUSE),
    Purpose.AWAITED:      Actions(Do.NOTHING,    Do.ACCUSE,           Do.ACCUSE),
    Purpose.MASS_PROBE:   Actions(Do.NOTHING,    Do.ACCUSE_IF_NACKED, Do.ACCUSE),
    Purpose.CHALLENGE:    Actions(Do.ANSWER,     Do.ACCUSE,           Do.ACCUSE_AND_END),
    Purpose.DEFEND:       Actions(Do.ANSWER,     Do.ACCUSE,           Do.ACCUSE),
    Purpose.MOVE:         Actions(Do.ANSWER,     Do.NOTHING,          Do.TIME_OUT),  # it is alive elsewhere
    Purpose.VERIFY_DEATH: Actions(Do.DROP_DEATH, Do.ACCEPT_DEATH,     Do.TIME_OUT),
    Purpose.LAST_CALL:    Actions(Do.EXTEND,     Do.NOTHING,          Do.TIME_OUT),
    Purpose.VOTE:         Actions(Do.NOTHING,    Do.NOTHING,          Do.TIME_OUT),
}  # fmt: skip


class Stage(Enum):
    """The stage of a pending probe."""

    DIRECT = 1
    INDIRECT = 2


@dataclass(eq=False, repr=False, slots=True)
class Probe:
    """A probe awaiting an ack. Times are in seconds on the node's clock."""

    number: int
    target: NodeId
    address: Address
    purpose: Purpose
    begun: float
    deadline: float
    """When the current stage times out."""
    until: float
    """When the indirect stage times out."""
    stage: Stage = Stage.DIRECT
    evidence: int = SILENT
    stalled: float = 0.0
    """Seconds that the node's clock has omitted since `begun`. Only a witness counts them."""
    asked: set[NodeId] = field(default_factory=set)
    """The relays that were sent a ping request."""
    nacked: set[NodeId] = field(default_factory=set)
    """The relays that replied with a nack."""

    @property
    def on(self) -> Actions:
        """The actions for this probe's purpose."""
        return ACTIONS[self.purpose]


@dataclass(eq=False, repr=False, slots=True)
class Relay:
    """A ping sent on behalf of another node, the origin."""

    target: NodeId
    address: Address
    origin: Peer
    origin_number: int
    nack_at: float
    until: float
    nacked: bool = False

    @property
    def deadline(self) -> float:
        """When the nack is due or, once it is sent, when this entry expires."""
        return self.until if self.nacked else self.nack_at


class Numbers:
    """Generates random 32-bit ping numbers, so that an off-path attacker cannot forge acks."""

    def __init__(self, random: Random) -> None:
        self._random = random

    def draw(self) -> int:
        """Return a random ping number. Zero is reserved to mean no ping."""
        return self._random.getrandbits(32) or 1
