"""Names sets of nodes in the summary and on the page."""

from collections.abc import Iterable, Sequence

from gossipgroups.cli.simulate.scenario import Phase, node_name

MAX_LISTED = 8
"""The text lists this many nodes, seeds, groups, jobs or exceptions. The JSON has more."""


def listed(items: Sequence[object]) -> str:
    """List the first few items."""
    text = ", ".join(map(str, items[:MAX_LISTED]))
    return f"{text}, ..." if len(items) > MAX_LISTED else text


def name_ranges(slots: Iterable[int]) -> list[str]:
    """Name the slots as a fault's target does, such as node1-8."""
    runs: list[list[int]] = []
    for slot in sorted(slots):
        if runs and slot == runs[-1][-1] + 1:
            runs[-1].append(slot)
        else:
            runs.append([slot])
    return [f"{node_name(run[0])}-{run[-1] + 1}" if len(run) > 1 else node_name(run[0]) for run in runs]


def name_targets(phase: Phase) -> str:
    """Return a suffix such as " (node13-16)" for a fault whose title does not name its nodes."""
    names = name_ranges(phase.slots)
    is_named = set(phase.title.replace(",", " ").split()).issuperset(names)
    return f" ({listed(names)})" if phase.is_fault and not is_named else ""
