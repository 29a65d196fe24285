"""Sets and lifts the cordons of simulated hosts, as an operator would with `gossipgroups cordon`."""

from collections.abc import Iterable

from gossipgroups.api.cordons import set_cordon
from gossipgroups.protocol.cordons import host_cordon
from gossipgroups.runtime.handle import NodeHandle


def change_cordon(handles: Iterable[NodeHandle], address: str, *, is_set: bool) -> bool:
    """Tell one node of each cluster: the first that knows otherwise. Return whether there is such a node.

    As after the command, a change can be lost if that node ends before it has told another.
    """
    told: set[str] = set()
    for handle in handles:
        is_known = host_cordon(address) in handle.snapshot.cordons
        if handle.phase == "running" and is_known != is_set and handle.settings.cluster not in told:
            told.add(handle.settings.cluster)
            set_cordon(handle, None, address, is_set=is_set)
    return bool(told)
