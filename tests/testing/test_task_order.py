"""The order of asyncio tasks in simulated programs."""

from __future__ import annotations

import asyncio

from gossipgroups.testing import Schedule


def test_task_group_cancels_its_tasks_in_the_same_order_in_every_run():
    tasks = []  # kept alive, so that the second run gets other memory addresses

    def play():
        cancelled = []

        async def wait(number):
            try:
                await asyncio.Event().wait()
            finally:
                cancelled.append(number)

        async def program(host):
            async with asyncio.TaskGroup() as group:
                tasks.extend(group.create_task(wait(number)) for number in range(50))

        Schedule(("alpha",)).play(program, backend="asyncio", within=1)
        assert len(cancelled) == 50
        return cancelled

    assert play() == play()
