"""Outsiders: senders for which the invariants need not hold.

    stranger        an attacker without keys, which is no node
    twin            a clone of a running node, at another address
    other version   a node with another version of the protocol, whose datagrams the others cannot read

The checks ignore what outsiders hold and report. All invariants must hold for the other nodes meanwhile.
"""

from __future__ import annotations

from typing import Literal

from gossipgroups.protocol.ids import Address

Outsider = Literal["stranger", "twin", "other version"]
Outsiders = dict[Address, Outsider]
