"""Schedules of operations and faults, which run on simulated nodes under all checks.

A schedule is data. It can be made from a seed, written by hand, replayed and shortened. The same schedule
always gives the same run. A step that makes no sense when its turn comes is skipped, such as a crash when no
process runs. So any part of a schedule can run too.

    steps.py       begin here: the kinds of step
    operations.py  what applications do
    faults.py      what goes wrong with processes and their clocks
    stranger.py    an attacker without keys
    insiders.py    faulty nodes that have the keys
    world.py       the simulation that steps act on, with numbered places for processes
    schedule.py    the schedule, and how it runs
    drawing.py     makes a random schedule from a seed
    strategies.py  makes random schedules with hypothesis
    shrinking.py   shortens a failing schedule
    document.py    reads and writes schedules as JSON
    occurred.py    which faults, statuses and events must occur in a search
"""

from sims.schedules.document import BadDocument, dump, load
from sims.schedules.generate import LARGE_SHARE, draw
from sims.schedules.schedule import Schedule, failure, replay
from sims.schedules.shrinking import shrink
from sims.schedules.world import World

__all__ = [
    "LARGE_SHARE",
    "BadDocument",
    "Schedule",
    "World",
    "draw",
    "dump",
    "failure",
    "load",
    "replay",
    "shrink",
]
