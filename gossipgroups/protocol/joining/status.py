"""What a node knows about its own start, for the caller that decides when the start ends."""

from typing import NamedTuple


class StartStatus(NamedTuple):
    """A node's progress at one instant. The defaults describe a node that has heard nothing."""

    is_seed: bool = False
    """Whether one of the seeds is this node itself, possibly under another address."""
    is_alone: bool = False
    """Whether every seed is either this node itself or a closed port."""
    has_seed_cookie: bool = False
    """Whether a seed has begun the handshake, even if the state and its ack were then lost."""
    has_ack: bool = False
    """Whether a seed or another contacted node has acked a ping."""
    has_state: bool = False
    """Whether the node has joined, or only a flood of changes keeps it from joining."""
    has_joined: bool = False
    """Whether the node has caught up with the cluster, apart from changes still in flight."""
    missing_key: str = ""
    """The id of a key that the starting node lacks and with which a peer answers it, if any."""
    loses_large_datagrams: bool = False
    """Whether the download has found that full-size datagrams do not reach the node."""
    records: int = 1
    """The number of records in the replica, including the node's own register."""
    accepted_datagrams: int = 0
    received_bytes: int = 0

    @property
    def has_reply(self) -> bool:
        """Whether any peer has answered the node."""
        return self.has_ack or self.has_seed_cookie

    @property
    def is_downloading(self) -> bool:
        """Whether a state transfer has begun, and not yet ended."""
        # On a slow link, the first ack may still be queued behind the records.
        has_records = self.has_seed_cookie and self.records > 1
        return (self.has_ack or has_records) and not self.has_state
