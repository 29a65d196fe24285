"""A node wakes for the deadline of each of its components."""

from math import inf
from random import Random
from types import SimpleNamespace

from gossipgroups.config import Config
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.timers import Timers
from gossipgroups.protocol.wire.seal import TaggedSeal
from sims.engine.simulation import CLUSTER
from tests.support.nodes import an_address

INCLUDED_BY = {
    # These can change in an idle turn, so `next_deadline` reads them every time.
    "Node": {"Detector", "Prober", "QuorumRole", "Messenger"},
    "Contacts": {"DeadNodes", "Announcements", "SeedWait", "Lookups"},
    "ConvergenceTracker": {"Poller"},
    "Detector": {"Connections", "BusyChecks", "MassProbe", "Suspicions"},
    "QuorumRole": {"Founding", "Witness"},
    "Witness": {"Inquiries", "Exits"},
}
"""The components that are not in `Timers`, by the class whose own deadline includes theirs."""


def _node_with_jobs() -> Node:
    seal = TaggedSeal(CLUSTER)
    node = Node(name="n", address=an_address(0), seal=seal, config=Config(), random=Random(1), now=0.0)
    node.set_job_groups(frozenset({"g"}), 0.0)
    return node


def _components(node: Node) -> list[object]:
    """Return the objects of `protocol/` that a node's attributes lead to."""
    found, pending = {}, [node]
    while pending:
        one = pending.pop()
        if id(one) not in found and type(one).__module__.startswith("gossipgroups.protocol."):
            found[id(one)] = one
            slots = (name for kind in type(one).__mro__ for name in vars(kind).get("__slots__", ()))
            pending += (getattr(one, name, None) for name in (*getattr(one, "__dict__", ()), *slots))
    return list(found.values())


def _unregistered(node: Node) -> set[str]:
    registered = set(map(id, [*node._timers.absolute, *node._timers.relative]))
    timers = (one for one in _components(node) if hasattr(one, "deadline"))
    return {type(timer).__name__ for timer in timers if id(timer) not in registered}


def test_each_deadline_is_registered_or_included_in_another():
    assert _unregistered(_node_with_jobs()) == set().union(*INCLUDED_BY.values())


def test_forgotten_timer_is_found():
    node = _node_with_jobs()
    node._timers.absolute.remove(node._roll_call)
    assert "RollCall" in _unregistered(node)


def test_earliest_deadline_wins():
    timers, timer = Timers(), SimpleNamespace(deadline=7.0)
    assert timers.earliest(0.0) == inf
    timers.add(timer, SimpleNamespace(deadline=inf))
    timers.add_relative(SimpleNamespace(deadline=lambda now: now + 5))
    assert (timers.earliest(0.0), timers.earliest(3.0)) == (5.0, 7.0)
    timer.deadline = 1.0
    assert timers.earliest(0.0) == 1.0
