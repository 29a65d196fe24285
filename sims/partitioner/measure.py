"""The two benchmarks: failover time, and hash ring correctness after churn."""

from __future__ import annotations

import random
from dataclasses import dataclass

import trio

from gossipgroups.simulator.tables import Table
from sims.measures.quantile import quantile
from sims.partitioner.crew import open_crew, problems
from sims.processes.progress import Progress

MEMBERS = 3
MIN_MEMBERS, MAX_MEMBERS = 2, 8
"""Bounds on the group size during churn."""
CHANGE_SECONDS = 0.5
"""Mean interval between changes during churn."""


@dataclass(frozen=True, slots=True)
class Result:
    """A benchmark's results and errors."""

    table: Table
    problems: tuple[str, ...]


async def failover(url: str, poll: float, runs: int, rng: random.Random, progress: Progress) -> Result:
    """Repeatedly kill one of three members and measure the time until the others own all partitions."""
    took: list[float] = []
    missed = 0
    async with open_crew(url, poll) as crew:
        for _ in range(MEMBERS):
            await crew.join()
        for number in range(runs):
            progress.doing(f"kill -9, {number + 1} of {runs}")
            if await crew.agree() is None:
                missed += 1
                break
            await trio.sleep(rng.uniform(0, 2 * poll + 1))
            killed = crew.kill(rng.choice(crew.live))
            taken = await crew.agree()
            if taken is None:
                missed += 1
                break
            took.append(taken - killed)
            await crew.join()
            progress.step()
    table = Table(
        "Seconds from killing one of three members until the survivors own every partition",
        ("runs", "p50", "p99", "max"),
        ((len(took), *(quantile(took, fraction) for fraction in (0.5, 0.99, 1))),),
        f"Members call run_watchers every {poll:g} s.",
    )
    return Result(table, (*problems(crew.all), *(["the rings did not converge"] * missed)))


async def churn(url: str, poll: float, seconds: float, rng: random.Random, progress: Progress) -> Result:
    """Start, stop and kill members at random, then compare every ring with the live members."""
    done = {"join": 0, "stop": 0, "kill": 0}
    async with open_crew(url, poll) as crew:
        for _ in range(MIN_MEMBERS):
            await crew.join()
        progress.doing("joins, stops and kills")
        until = trio.current_time() + seconds
        while trio.current_time() < until:
            action = _draw(len(crew.live), rng)
            done[action] += 1
            if action == "join":
                await crew.join()
            else:
                member = rng.choice(crew.live)
                if action == "stop":
                    await crew.stop(member)
                else:
                    crew.kill(member)
            await trio.sleep(rng.expovariate(1 / CHANGE_SECONDS))
            progress.step()
        ended = trio.current_time()
        progress.doing("waiting for the rings to converge")
        equal = await crew.agree()
        took = trio.current_time() - ended
        progress.doing("waiting for stopped members to exit")
        await crew.gone()
        size = len(crew.live)
    raised = problems(crew.all)
    unknown = sum("UnknownNode" in message for message in raised)
    table = Table(
        "Rings after churn",
        (
            "seconds of churn",
            "joins",
            "stops",
            "kills",
            "live at the end",
            "rings",
            "after, s",
            "UnknownNode",
        ),
        (
            (
                seconds,
                done["join"],
                done["stop"],
                done["kill"],
                size,
                "wrong" if equal is None else "right",
                None if equal is None else took,
                unknown,
            ),
        ),
        f"Members call run_watchers every {poll:g} s. Rings are right if each contains exactly the live "
        "members.",
    )
    return Result(table, (*raised, *(["the rings did not converge"] if equal is None else [])))


def _draw(live: int, rng: random.Random) -> str:
    if live <= MIN_MEMBERS:
        return "join"
    if live >= MAX_MEMBERS:
        return rng.choice(("stop", "kill"))
    return rng.choice(("join", "join", "stop", "kill"))
