"""Shows where the tasks and threads of a simulated program are waiting."""

import asyncio
from collections.abc import Iterator
from traceback import StackSummary, walk_stack
from types import FrameType

from trio.lowlevel import Task

from gossipgroups.process.stacks import HIDDEN_PACKAGES, awaiting_frames, package_of
from gossipgroups.testing.process import current_process
from gossipgroups.testing.threads.program import ThreadedProgram
from gossipgroups.testing.threads.python_internals import frame_of

MAX_STACKS = 10


def describe_waits(root: Task) -> list[str]:
    """Return the distinct stacks of the process that `root` runs, with only the program's own frames."""
    names: dict[str, list[str]] = {}
    for name, frames in _stacks(root):
        own = ((frame, frame.f_lineno) for frame in frames if package_of(frame) not in HIDDEN_PACKAGES)
        if stack := "".join(StackSummary.extract(own).format()).rstrip():
            names.setdefault(stack, []).append(name)
    notes = [
        f"{first}{f' (and {len(others)} more)' if others else ''} waits at:\n{stack}"
        for stack, (first, *others) in names.items()
    ]
    return notes if len(notes) <= MAX_STACKS else [*notes[:MAX_STACKS], "further stacks are omitted"]


def _stacks(root: Task) -> Iterator[tuple[str, list[FrameType]]]:
    process = root.context.get(current_process)
    if process and isinstance(process.loop, ThreadedProgram):
        for thread in process.loop.group.threads:
            if innermost := frame_of(thread.ident):
                yield f"thread {thread.name!r}", [frame for frame, _ in walk_stack(innermost)][::-1]
    elif process and isinstance(process.loop, asyncio.AbstractEventLoop):
        for other in sorted(asyncio.all_tasks(process.loop), key=hash):  # the order of creation
            yield "a task", list(awaiting_frames(other.get_coro()))
    tasks = [root]
    for task in tasks:
        tasks += [child for nursery in task.child_nurseries for child in nursery.child_tasks]
        yield "a task", list(awaiting_frames(task.coro))
