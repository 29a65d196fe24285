"""Sets and lifts the cordons of simulated hosts, as an operator would with `gossipgroups cordon`."""

from collections.abc import Iterable

from gossipgroups.api.cordons import set_cordon
from gossipgroups.protocol.cordons import host_cordon
from gossipgroups.runtime.handle import NodeHandle


def change_cordon(handles: Iterable[NodeHandle], address: str, *, is_set: bool) -> bool:
    """Tell one node of each cluster, preferably one that knows otherwise. Return whether any was told.

    As after the command, a change can be lost if that node ends before it has told another.
    """
    told: set[str] = set()
    for handle in sorted(handles, key=lambda handle: knows_cordon(handle, address) == is_set):
        if handle.phase == "running" and handle.settings.cluster not in told:
            told.add(handle.settings.cluster)
            set_cordon(handle, None, address, is_set=is_set)
    return bool(told)


def knows_cordon(handle: NodeHandle, address: str) -> bool:
    """Return whether a node has heard that this host is cordoned."""
    return host_cordon(address) in handle.snapshot.cordons
