"""One call of `ask`: its arguments, and the outcome for each recipient."""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b

from gossipgroups.protocol.ids import NodeId, decode_name, encode_name


def hosted_topic(topic: str, member: str) -> str:
    """Return the topic on the wire for a hosted member, because an `Ask` has no field for its recipient.

    A digest has a fixed size, so that the largest request still fits into a datagram.
    """
    name = encode_name(member)
    return decode_name(blake2b(bytes([len(name)]) + name + encode_name(topic), digest_size=16).digest())


@dataclass(slots=True, eq=False)
class GroupAsk:
    """One call of `ask`. Values are encoded. The outcomes do not change once it `is_finished`."""

    group: str
    topic: str
    value: bytes
    expires_at: float
    first: int | None = None
    """Finish after this many values. The other requests continue."""
    subtopic: Hashable = ""
    """Separates the queues of calls that share a topic on the wire."""
    shard: Hashable = None
    key: Hashable = None
    """The parts of the recipient that it is for, each of which may hang by itself."""
    node_id: NodeId | None = None
    """The node of the only recipient, which then need not be in the group."""
    values: dict[str, bytes] = field(default_factory=dict)
    failed: dict[str, str] = field(default_factory=dict)
    details: dict[str, bytes] = field(default_factory=dict)
    """The text that came with a failure."""
    sent: set[str] = field(default_factory=set)
    """The handlers of all other members have not run."""
    pending: dict[str, None] = field(default_factory=dict)
    """The members without an outcome, in order."""
    is_finished: bool = False
    is_crowded_out: bool = False
    """Whether it was queued behind more requests than its link has slots."""
    names_hosted: bool = False
    """Whether to use `hosted_topic`. Simulation scripts name members freely, and expect the plain topic."""
    silent: Sequence[str] = ()
    """The members that are not in the view, but may still be running. They are recipients too, and fail."""

    @property
    def handler(self) -> Hashable:
        """Identifies the handler that it is for."""
        return self.group, self.topic, self.subtopic

    @property
    def path(self) -> tuple[Hashable, ...]:
        """Identifies its handler, shard and key."""
        return self.handler, self.shard, self.key

    @property
    def queue(self) -> Hashable:
        """Identifies the calls that are sent in order."""
        return self.handler, self.shard
