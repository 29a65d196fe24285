"""Outsiders: senders that are exempt from the invariants.

- `stranger`: an attacker that has no keys and is not a node.
- `twin`: a clone of a running node, at a different address.
- `other version`: a node with an incompatible protocol version.
- `query`: a command that reads a node's state over UDP.

Their state and events are ignored, but all invariants must still hold for the other nodes.
"""

from typing import Literal

from gossipgroups.protocol.ids import Address

Outsider = Literal["stranger", "twin", "other version", "query"]
Outsiders = dict[Address, Outsider]
