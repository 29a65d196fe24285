"""Checks the invariants of the protocol while a simulation runs.

`Checks` is a watcher. After each call into a node, it checks the node's registers, events and outcomes. It
raises `Broken` if an invariant is broken, and changes nothing. It computes itself what should be there, so a
mistake in the library's rules is not repeated here.

    checks.py     begin here: calls all other checks
    broken.py     the error that they raise
    holdings.py   what each node holds, and what it has held before
    statuses.py   what a node knows of another node's status never goes back
    forward.py    epochs of groups, and presences of members, never go back
    views.py      the members that a node shows in a group are those of its registers
    settled.py    a view counts as converged only if all live nodes have held it
    reports.py    events are true, come in the right order, and add up to the current view
    outcomes.py   each operation is refused once, or applied once and then done once
    kept.py       joins and leaves of applications are not lost
    admitted.py   a node accepts a datagram once at most, and only if it is for this node
    answered.py   an attacker's address gets no more bytes than came from it
    outsiders.py  processes for which the invariants need not hold
    limits.py     tables, queues and receive buffers stay within their limits
    budgets.py    nodes send no more than their budgets allow
    rest.py       all nodes have the same state soon after all faults have ended
"""

from sims.invariants.broken import Broken
from sims.invariants.checks import Checks
from sims.invariants.liveness import missing

__all__ = ["Broken", "Checks", "missing"]
