"""Counts the requests that fail by each route. Both routes meet the same faults, in the same members."""

import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from math import inf

import trio

from gossipgroups.formatting.tables import Cell
from gossipgroups.formatting.text import counted
from sims.calling.fleet import MEMBERS, Fleet, Request, open_fleet
from sims.calling.member import CALL_SECONDS, Mode
from sims.calling.traffic import ROUTES
from sims.processes.progress import open_progress
from sims.tables import Table

RATE = 40
"""Requests a second by each route. A caller that is short of CPU time sends fewer."""
SETTLING_SECONDS = (1.0, 2.0)
"""The range of the pause before a fault. It is random, so that no fault is in step with probes or checks."""
SLOW_SECONDS = 1.0
OUTAGE_SECONDS = 4.0


@asynccontextmanager
async def kill(fleet: Fleet, victim: str) -> AsyncIterator[None]:
    await fleet.kill(victim)
    yield
    await fleet.start(victim)


@asynccontextmanager
async def lose_machine(fleet: Fleet, victim: str) -> AsyncIterator[None]:
    await fleet.set_link(victim, up=False)
    await fleet.kill(victim)
    yield
    await fleet.set_link(victim, up=True)
    await fleet.start(victim)


@asynccontextmanager
async def cut_off_briefly(fleet: Fleet, victim: str) -> AsyncIterator[None]:
    await fleet.set_link(victim, up=False)
    await trio.sleep(OUTAGE_SECONDS)
    await fleet.set_link(victim, up=True)
    yield


@asynccontextmanager
async def restart_all(fleet: Fleet, _victim: str) -> AsyncIterator[None]:
    for name in MEMBERS:
        await fleet.stop(name)
        await fleet.start(name)
        await fleet.wait_until_all_serve()
    yield


@asynccontextmanager
async def answer_503(mode: Mode, fleet: Fleet, victim: str) -> AsyncIterator[None]:
    await fleet.set_mode(victim, mode)
    yield
    await fleet.set_mode(victim, Mode.HEALTHY)


@dataclass(frozen=True, slots=True)
class Fault:
    """`inject` causes the fault on entry, and repairs it on exit."""

    label: str
    inject: Callable[[Fleet, str], AbstractAsyncContextManager[None]]


FAULTS = {
    "kill": Fault("killed process", kill),
    "lost": Fault("lost machine", lose_machine),
    "outage": Fault(f"outage of {OUTAGE_SECONDS:g} s", cut_off_briefly),
    "restart": Fault("rolling restart", restart_all),
    "503": Fault("503, also to health checks", partial(answer_503, Mode.FAILING_ALL)),
    "503-calls": Fault("503, only to calls", partial(answer_503, Mode.FAILING_CALLS)),
    "503-half": Fault("503, to half of the calls", partial(answer_503, Mode.FAILING_HALF)),
}


async def observe(fleet: Fleet, fault: Fault, victim: str, seconds: float) -> list[Request]:
    """Return the requests that were open at any time from the start of a fault until `seconds` after it."""
    await trio.sleep(random.uniform(*SETTLING_SECONDS))
    since = trio.current_time()
    async with fault.inject(fleet, victim):
        await trio.sleep(seconds)
        requests = [request for request in fleet.requests.values() if request.ended_at > since]
        await fleet.wait_until(lambda: all(each.ended_at < inf for each in requests), "the open requests")
    await fleet.wait_until_all_serve()
    return requests


async def measure(
    program: str, faults: Sequence[str], rounds: int, seconds: float
) -> dict[str, list[Request]]:
    """Return the requests of all rounds for each fault. Each round has another victim."""
    requests: dict[str, list[Request]] = {name: [] for name in faults}
    victims = list(MEMBERS)
    with open_progress(rounds * len(requests), "faults") as progress:
        async with open_fleet(program, RATE) as fleet:
            for number in range(rounds):
                for name, observed in requests.items():
                    observed.extend(
                        await observe(fleet, FAULTS[name], victims[number % len(victims)], seconds)
                    )
                    progress.step()
    return requests


def _cells(requests: Sequence[Request]) -> tuple[Cell, ...]:
    failures = [each.ended_at - each.started_at for each in requests if each.member is None]
    successes = [each.ended_at - each.started_at for each in requests if each.member is not None]
    slow = sum(seconds > SLOW_SECONDS for seconds in successes)
    return len(requests), len(failures), slow, round(max(failures), 1) if failures else None


def table(requests: dict[str, list[Request]], version: str, rounds: int, seconds: float) -> Table:
    return Table(
        f"Failed requests beside HAProxy {version}",
        ("fault", "route", "requests", "failed", "slow", "slowest failure, s"),
        tuple(
            (FAULTS[name].label, route, *_cells([each for each in observed if each.route == route]))
            for name, observed in requests.items()
            for route in ROUTES
        ),
        f"Sums of {counted(rounds, 'round')} of {seconds:g} s, with {len(MEMBERS)} members and up to {RATE} "
        f"POSTs a second that take {CALL_SECONDS:g} s. Slow ones succeeded after over {SLOW_SECONDS:g} s.",
    )
