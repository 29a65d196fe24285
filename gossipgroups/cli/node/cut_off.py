"""Holds back the views of `--on-change` in which members may be missing only because this node is cut off.

Such a node sees all other hosts fail. A proxy is then better off with its last backends than with none.
"""

from collections.abc import Mapping

from gossipgroups.api.views import View
from gossipgroups.process.logs import logger
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.status import Status


class CutOffGuard:
    """Decides which views of one group reach the command."""

    def __init__(self) -> None:
        self._addresses: Mapping[str, Address] = {}
        """Those of the last view that was admitted."""
        self._earlier_losses: frozenset[NodeId] = frozenset()
        """The nodes that were lost while most hosts answered. Replaced machines must not add up."""
        self._is_holding = False

    def settle(self, snapshot: Snapshot) -> None:
        """Stop counting the losses that are over, which need not have changed the group."""
        has_suspects = any(node.status is Status.SUSPECT for node in snapshot.registers.values())
        if not has_suspects and _reaches_most_hosts(snapshot, self._new_losses(snapshot)):
            self._earlier_losses = snapshot.lost

    def _new_losses(self, snapshot: Snapshot) -> set[Address]:
        return {snapshot.registers[node_id].address for node_id in snapshot.lost - self._earlier_losses}

    def admit(self, view: View, snapshot: Snapshot) -> bool:
        """Return whether to run the command with `view`, and if so, take that view as the last."""
        lost = self._new_losses(snapshot)
        reaches_most_hosts = _reaches_most_hosts(snapshot, lost)
        drops_lost_member = any(
            address in lost for member, address in self._addresses.items() if member not in view.members
        )
        # If the hosts have really failed, their replacements must still get traffic.
        if drops_lost_member and not reaches_most_hosts and not view.joined:
            if not self._is_holding:
                logger.warning(
                    "--on-change keeps the last members of group %(group_id)r, because half of the hosts or "
                    "more are silent, so this one may be cut off; run 'gossipgroups check' here",
                    group_id=view.group_id,
                )
            self._is_holding = True
            return False
        self._addresses, self._is_holding = view.addresses, False
        if reaches_most_hosts:
            self._earlier_losses = snapshot.lost
        return True


def _reaches_most_hosts(snapshot: Snapshot, lost: set[Address]) -> bool:
    """Return whether more hosts answer than have only suspect or `lost` nodes. This node's host answers."""
    answering, silent = set(), {address.host for address in lost}
    for node_id, node in snapshot.registers.items():
        if node.status is Status.ALIVE or node_id in snapshot.busy:
            answering.add(node.address.host)
        elif node.status is Status.SUSPECT:
            silent.add(node.address.host)
    return len(answering) > len(silent - answering)
