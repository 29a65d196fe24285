"""Counts the hosts in a node's list of seeds, for `founding.py`.

A host *answers* if it has a node in this view, is *empty* if it reports its ports as closed, and is otherwise
*silent*. The node's own host counts once, under however many addresses it is listed. Addresses of the other
IP version do not count, because they would count each host of a dual-stack name twice.
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from typing import NamedTuple

from gossipgroups.protocol.joining.seeds import SeedList
from gossipgroups.protocol.state import State

CLOSED_FOR = 30.0
"""Seconds for which the report of a closed port counts. Missing seeds are pinged several times meanwhile."""


class Census(NamedTuple):
    """The listed hosts."""

    hosts: int = 0
    closed: tuple[str, ...] = ()
    """The empty hosts that have reported their ports as closed."""
    silent: tuple[str, ...] = ()
    """They include the names for which no name server has answered."""

    @property
    def has_majority(self) -> bool:
        """Whether fewer than half of the hosts are silent."""
        return not self.silent or 2 * len(self.silent) < self.hosts


def take_census(seeds: SeedList, state: State, vacated: AbstractSet[str], now: float) -> Census:
    """Count the listed hosts. Those that are `vacated` count as empty, unless they answer."""
    hosts = seeds.by_host()
    missing = seeds.missing_hosts()
    if missing:  # only then does it visit every node
        live = state.live
        unheard = live.suspects - live.busy
        heard = {state.replica.nodes[node_id].address.host for node_id in live.ids if node_id not in unheard}
        missing = [host for host in missing if host not in heard]
    closed = {seed for seed, reported_at in seeds.closed_at.items() if now <= reported_at + CLOSED_FOR}
    empty = {host for host in missing if closed.issuperset(hosts[host])}
    silent = {*missing, *seeds.unresolved} - empty - vacated
    return Census(len(hosts) + len(seeds.unresolved), tuple(sorted(empty)), tuple(sorted(silent)))
