"""Control over trio's scheduler: suspending tasks, overriding shields and fixing the task order.

trio has no public API for these, so this module contains every use of its internals. The instruments slow
down all tasks, so they are installed only while a process is paused or being killed.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import trio
from trio.lowlevel import Task

_seeding = threading.RLock()
"""Serialises seeded runs, because all threads share the scheduler's RNG."""


@contextmanager
def seeded_scheduler(seed: int) -> Iterator[None]:
    """Make `seed` determine the order of tasks that become runnable simultaneously.

    By default the order also depends on memory addresses, because trio cancels tasks in set order.
    """
    run: Any = trio._core._run
    with _seeding:
        was_deterministic, state = run._ALLOW_DETERMINISTIC_SCHEDULING, run._r.getstate()
        run._ALLOW_DETERMINISTIC_SCHEDULING = True
        run._r.seed(seed)
        try:
            yield
        finally:
            run._ALLOW_DETERMINISTIC_SCHEDULING = was_deterministic
            run._r.setstate(state)


class Suspension(trio.abc.Instrument):
    """Keeps the selected tasks from running until `end` is called. Their timers still expire."""

    def __init__(self, is_selected: Callable[[Task], bool]) -> None:
        self._is_selected = is_selected
        self._steps: list[tuple[Task, Any, Any]] = []
        """The postponed steps: each task, with the function and the value that would have resumed it."""
        trio.lowlevel.add_instrument(self)

    def before_task_step(self, task: Task) -> None:
        """Replace the step with an uncancellable wait."""
        if self._is_selected(task):
            self._steps.append((task, task._next_send_fn, task._next_send))
            wait = trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED)  # noqa: ASYNC105
            task._next_send_fn, task._next_send = wait.send, None

    def end(self) -> None:
        """Schedule the postponed steps."""
        trio.lowlevel.remove_instrument(self)
        for task, send, value in self._steps:
            trio.lowlevel.reschedule(task)
            task._next_send_fn, task._next_send = send, value


class ForcedCancellation(trio.abc.Instrument):
    """Cancels a nursery, and removes every shield inside it until `end` is called."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._scope = nursery.cancel_scope
        self._scope.cancel()
        tasks = [nursery.parent_task]
        for task in tasks:
            tasks += [child for inner in task.child_nurseries for child in inner.child_tasks]
            self.after_task_step(task)
        trio.lowlevel.add_instrument(self)

    def after_task_step(self, task: Task) -> None:
        """Remove the shields between the task and the nursery, if it is inside."""
        shields = []
        status: Any = task._cancel_status
        while status is not None and status._scope is not self._scope:
            if status._scope.shield:
                shields.append(status._scope)
            status = status.parent
        if status is not None:
            for scope in shields:
                scope.shield = False

    def end(self) -> None:
        """Stop removing shields."""
        trio.lowlevel.remove_instrument(self)
