"""Hypothesis strategies for schedules, which can shrink both steps and values.

They use the same steps and values as `generate.py`. Simple values come first, because hypothesis shrinks
towards them.
"""

from functools import cache

from hypothesis import strategies as st

from gossipgroups.testing.latency import Uniform
from gossipgroups.testing.medium import Line
from sims.schedules.applications import HANDLERS, MIXED
from sims.schedules.attacker import ATTACKS
from sims.schedules.faults import FAULTS
from sims.schedules.generate import ASK_TIMEOUTS, CONDITIONS, GROUPS, LATENCIES, QUEUE
from sims.schedules.operations import OPERATIONS
from sims.schedules.schedule import Schedule
from sims.schedules.steps import (
    Ask,
    Attack,
    Calm,
    Clear,
    Condition,
    Cut,
    Fault,
    Heal,
    InFlight,
    Operate,
    Partition,
    Step,
    Wait,
    Weather,
)

MAX_NODES = 6
MAX_PHASES = 6
MAX_STEPS = 8
"""Maximum number of steps in each phase of a schedule."""
WAITS = (0.001, 0.02, 0.5, 2.0, 8.0)


@st.composite
def lines(draw: st.DrawFn) -> Line:
    """Generate link conditions."""
    changes = {name: draw(st.sampled_from(values)) for name, values in CONDITIONS.items() if draw(_rarely)}
    if "bandwidth" in changes:
        changes["queue"] = QUEUE
    return Line(latency=draw(st.sampled_from((Uniform(0.0002, 0.002), *LATENCIES))), **changes)


_rarely = st.integers(0, 4).map(lambda drawn: drawn == 4)


@st.composite
def faults(draw: st.DrawFn, slots: st.SearchStrategy[int]) -> Fault:
    """Generate a fault with one of its typical amounts."""
    what = draw(st.sampled_from(tuple(FAULTS)))
    amount = FAULTS[what].amount
    return Fault(what, draw(slots), draw(st.sampled_from(amount.usual)) if amount else 0.0)


@st.composite
def cuts(draw: st.DrawFn, nodes: int) -> Cut:
    """Generate a cut between two slots."""
    source, offset = draw(st.integers(0, nodes - 1)), draw(st.integers(1, nodes - 1))
    return Cut(source, (source + offset) % nodes, draw(st.booleans()))


@st.composite
def partitions(draw: st.DrawFn, nodes: int) -> Partition:
    """Generate a partition with one or two explicit sides and an implicit remainder."""
    side_of = draw(st.lists(st.integers(0, 2), min_size=nodes, max_size=nodes).filter(any))
    sides = (tuple(slot for slot in range(nodes) if side_of[slot] == side) for side in (1, 2))
    return Partition(tuple(side for side in sides if side))


@cache  # hypothesis validates every new strategy recursively before drawing from it
def steps(nodes: int, groups: tuple[str, ...]) -> st.SearchStrategy[Step]:
    """Generate one step for a schedule with `nodes` slots."""
    slots, names = st.integers(0, nodes - 1), st.sampled_from(groups)
    waits = st.builds(Wait, st.sampled_from(WAITS))
    operations = st.builds(
        Operate, st.sampled_from(tuple(OPERATIONS)), slots, names, st.booleans(), st.booleans()
    )
    return st.one_of(
        *(waits, waits, operations, operations, operations),
        st.builds(Clear, slots, names, st.sampled_from((True, False))),
        faults(slots),
        cuts(nodes),
        partitions(nodes),
        st.just(Heal()),
        st.just(Calm()),
        st.builds(Weather, lines()),
        st.builds(Condition, st.sampled_from(("egress", "ingress")), slots, lines()),
        st.builds(InFlight, st.sampled_from(("lose", "repeat")), st.integers(1, 8)),
        st.builds(
            Attack,
            st.sampled_from(tuple(ATTACKS)),
            st.sampled_from((1, 8, 64)),
            st.sampled_from((0.0, 0.5, 5.0)),
        ),
        st.builds(
            Ask,
            slots,
            names,
            st.sampled_from((*HANDLERS, MIXED)),
            st.sampled_from(ASK_TIMEOUTS),
            st.sampled_from((1, 4, 8)),
            st.sampled_from((0.0, 0.06, 1.5)),
            st.lists(slots, max_size=2).map(tuple),
            st.sampled_from((0, 1000)),
        ),
    )


@st.composite
def schedules(draw: st.DrawFn) -> Schedule:
    """Generate a schedule with two to six nodes."""
    nodes = draw(st.integers(2, MAX_NODES))
    groups = GROUPS[: draw(st.integers(1, len(GROUPS)))]
    # Hypothesis favours short lists. Nesting them gives more steps on average and still shrinks well.
    phase = st.lists(steps(nodes, groups), min_size=1, max_size=MAX_STEPS)
    phases = draw(st.lists(phase, min_size=1, max_size=MAX_PHASES))
    return Schedule(
        seed=draw(st.integers(0, 2**32 - 1)),
        nodes=nodes,
        up=nodes - draw(st.integers(0, nodes - 1)),
        head_start=draw(st.sampled_from((0.0, 0.5))),
        together=draw(st.sampled_from((8, 1))),
        groups=groups,
        sealed=draw(st.booleans()),
        recorded=draw(st.sampled_from((0.0, 0.2, 1.0))),
        threads=draw(st.booleans()),
        connections=draw(st.booleans()),
        grace=draw(st.booleans()),
        steps=tuple(step for phase in phases for step in phase),
    )
