"""Records a schedule as choices of hypothesis, in such a way that shrinking it takes few plays.

Hypothesis shrinks the choices rather than the steps. It lowers, deletes and combines them in dozens of ways
each, and every result that is a valid schedule costs a play. Here the only valid changes are those of
`edits.py`. All others are rejected while they are drawn, which takes milliseconds. The choices are:

| choice | in a new example | once the mode is 0 |
|---|---|---|
| the mode | any but 0 | 0 |
| the source, from which an RNG draws the schedule | any | any, but the next choice pins it |
| the schedule's seed, which follows from the source | the only value in its range | rejected unless it fits |
| a flag for each edit | pending, the only value in its range | pending or applied |

A new example therefore has no edits. Lowering its mode changes no step, and so still fails, but widens the
ranges of the flags. Hypothesis begins to shrink by setting each small integer to 0, from left to right, which
tries the edits in their order. Any other order only takes more plays. The number of flags is fixed, so that
deleting a choice leaves too few.

An example may draw hundreds of schedules, and hypothesis fails a test whose examples are mostly rejected or
too large. All schedules of an example therefore share one mode, and only the first few have flags.

The choices come from `st.randoms`, which shrinks like any strategy but has no parts. Hypothesis follows an
example that has parts with several near copies, so that a search would try few different schedules.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random

import hypothesis
from hypothesis import note, reject
from hypothesis import strategies as st

from gossipgroups.testing.edits import Draft, edits_of
from gossipgroups.testing.patterns import Actions
from gossipgroups.testing.schedule import Schedule
from gossipgroups.testing.steps import Step

OLDEST_HYPOTHESIS = (6, 125)
"""In 6.115, an example with wider ranges counts as larger, so the mode never shrinks."""
LARGEST_MODE = 10
"""The largest integer that hypothesis sets to 0 first. A new example with the mode 0 is rejected."""
FIRST_SOURCE, SOURCES = 3**26, 2**24
"""Hypothesis draws uniformly from this range, which is narrow, and far from 0 and from common constants."""
LARGEST_SEED = 2**16
APPLIED, PENDING = 0, 2
"""The values of a flag. 1 is invalid, because hypothesis also changes pairs of integers by 1."""
SCHEDULES_WITH_FLAGS = 16
"""The limit for one example. Their flags take about a third of the size that hypothesis allows."""
LARGEST_COMPACT_SOURCE = 2**15 - 1
"""The largest source of a schedule without flags. It fits in two bytes."""


@dataclass(slots=True)
class _Example:
    """What the schedules of one example share."""

    schedule_count: int = 0
    is_editable: bool = False


_CHOICES = st.randoms(use_true_random=False)
_EXAMPLE = st.shared(st.builds(_Example))


@st.composite
def shrinkable_schedules(
    draw: st.DrawFn,
    hosts: tuple[str, ...],
    faults: Collection[type[Step]],
    targets: Sequence[str],
    draw_actions: Callable[[st.DrawFn, Random], Actions],
) -> Schedule:
    """Draw the schedules of `draw_actions`, whose `faults` hit the `targets`. The simplest has no step."""
    if hypothesis.__version_info__ < OLDEST_HYPOTHESIS:
        note(f"hypothesis {hypothesis.__version__} may be unable to shrink a schedule; upgrade it")
    choices, example = draw(_CHOICES), draw(_EXAMPLE)
    example.schedule_count += 1
    if example.schedule_count > SCHEDULES_WITH_FLAGS:
        return _draw_compact(choices, partial(draw_actions, draw), example.is_editable).to_schedule(hosts)
    if example.schedule_count == 1:
        example.is_editable = choices.randint(0, LARGEST_MODE) == 0
    else:
        _record(choices, 0)  # becomes the mode if hypothesis deletes the earlier schedules
    is_editable = example.is_editable
    source = choices.randint(FIRST_SOURCE, FIRST_SOURCE + SOURCES - 1)
    if source == FIRST_SOURCE:
        if not is_editable:
            reject()  # or the early examples, which hypothesis keeps simple, would all be empty
        return Schedule(hosts)
    rng = Random(source)
    seed = rng.randint(0, LARGEST_SEED)
    if not is_editable:
        _record(choices, seed)
    elif choices.randint(0, LARGEST_SEED) != seed:
        reject()

    draft = Draft.from_actions(draw_actions(draw, rng), seed)
    offered = {draft}
    for edit in edits_of(draft, faults, targets):
        candidate = edit(draft) if is_editable else draft
        if candidate is draft or candidate in offered:
            _record(choices, PENDING)
            continue
        offered.add(candidate)
        flag = choices.randint(APPLIED, PENDING)
        if flag == APPLIED:
            draft = candidate
        elif flag != PENDING:
            reject()
    return draft.to_schedule(hosts)


def _draw_compact(choices: Random, draw_actions: Callable[[Random], Actions], is_editable: bool) -> Draft:
    """Draw a schedule as a source and a length. It shrinks by losing its end, or to another source."""
    source = choices.randint(0, LARGEST_COMPACT_SOURCE)
    if source == 0:
        return Draft.from_actions([], seed=0)
    actions = draw_actions(Random(source))
    shortest = 0 if is_editable else len(actions)
    length = choices.randint(shortest, len(actions))
    return Draft.from_actions(actions[:length], seed=source)


def _record(choices: Random, value: int) -> None:
    """Add a choice that hypothesis cannot change."""
    choices.randint(value, value)
