"""Checks that the members that a node shows in a group are those of its registers.

A member is in a group if its presence has capabilities and the group's current epoch, and its node is live.
The group must exist, so its epoch must be odd. Only groups are checked that a change may have affected.
"""

from __future__ import annotations

from collections.abc import Iterable

from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.holdings import view_of


def check_views(process: Process, groups: Iterable[str]) -> None:
    """Compare the views that a node shows with its registers."""
    state = process.node.state
    for group in groups:
        view = view_of(state.replica, group)
        shown = state.views[group]
        if dict(shown) != view:
            raise Broken(
                "view", f"{process.name} shows {sorted(shown)} in {group}, its maps say {sorted(view)}"
            )
