"""Chooses the number that `$SEED` stands for in a task's command.

The seed follows from the library, so each change to the library is searched with new schedules. Until then,
a task repeats its schedules. A failed search thus cannot pass by luck at the next attempt, and a correction
to a test or a checker is tried on the case that has failed.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path

from checks.inputs import LIBRARY
from checks.task import Task

LIMIT = 10**9


def of_library(task: Task, files: Sequence[str]) -> int:
    """Return a seed that depends only on the task's name, and on the library files among its inputs."""
    digest = sha256(task.name.encode())
    for path in sorted(task.select_inputs(files)):
        if path in LIBRARY:
            digest.update(Path(path).read_bytes())
    return int.from_bytes(digest.digest()) % LIMIT


def draw() -> int:
    """Return a new random seed."""
    return random.SystemRandom().randrange(LIMIT)
