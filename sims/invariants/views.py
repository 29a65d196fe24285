"""Checks that a node's group views match its registers.

A member is in a group if its record has capabilities and the group's current epoch, its node is live, and the
group exists (has an odd epoch). Only groups that a change may have affected are checked.
"""

from collections.abc import Iterable

from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.holdings import view_of


def check_views(process: Process, groups: Iterable[str]) -> None:
    """Compare a node's cached views with views recomputed from its registers."""
    state = process.node.state
    for group in groups:
        view = view_of(state.replica, group)
        shown = state.views[group]
        if dict(shown) != view:
            raise Broken("view", f"{process.name} shows {sorted(shown)} in {group}, expected {sorted(view)}")
