"""Draws the schedule of a seed, and plays it in one back end."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Literal

import trio

from gossipgroups import Config
from gossipgroups.protocol.quorum.lease import LEASE_PERIODS
from gossipgroups.testing import (
    BadLines,
    Busy,
    Crash,
    Cut,
    Heal,
    Partition,
    Pause,
    Resume,
    Schedule,
    Start,
    Step,
    Stop,
    Wait,
)
from gossipgroups.testing.cluster import Cluster
from gossipgroups.testing.play import FORMATION_TIME
from sims.ageing.coordinators import age_coordinators
from sims.ageing.past import draw_past
from sims.jobs.requests.ledger import HOSTS, TIMEOUT, Ledger
from sims.jobs.requests.programs import run_async, run_threads

Backend = Literal["trio", "asyncio", "threads"]
BACKENDS: tuple[Backend, ...] = ("trio", "asyncio", "threads")


@dataclass(frozen=True, repr=False)
class Tell(Step):
    """Tell a member to leave the group for a second or, without one, the callers that the faults are over."""

    ledger: Ledger
    host: str | None = None

    def take(self, cluster: Cluster) -> None:
        self.ledger.absent.add(self.host)
        self.ledger.is_calm = self.host is None

    def __repr__(self) -> str:
        return f"Tell({self.host!r})"


@dataclass(frozen=True, repr=False)
class Age(Step):
    """Begin the ledger's past, after which the programs join the group."""

    ledger: Ledger

    def take(self, cluster: Cluster) -> None:
        async def age() -> None:
            await age_coordinators(cluster.network, self.ledger.past, Config.lan(), ["g"], seeds=HOSTS[:1])
            self.ledger.is_ageing = False

        cluster._nursery.start_soon(age)

    def __repr__(self) -> str:
        return f"Age({self.ledger.past})"


def draw(ledger: Ledger) -> Schedule:
    """Return a schedule of three faults, which may overlap. The ledger gets the seed's past."""
    random, is_graceful = Random(ledger.seed), ledger.is_graceful
    steps: list[Step] = [BadLines(0, 0.02)]  # latency keeps the asker's view behind the owner's
    ledger.past = draw_past(ledger.seed, len(HOSTS), Config.lan())
    if ledger.past:
        ledger.is_ageing = True
        steps[:0] = [Age(ledger), Wait(ledger.past.seconds(Config.lan()) + FORMATION_TIME)]
    recoveries: list[Step] = []
    for _ in range(3):
        host = random.choice(HOSTS[1:])
        faults = [(Stop(host), Start(host)), (Stop(host), Start(host)), (Tell(ledger, host), Wait(0))]
        if not is_graceful:
            faults += [
                *[(Crash(host, silent), Start(host)) for silent in (False, True)],
                (random.choice((Pause, Busy))(host), Resume(host)),
                (Partition(frozenset({host})), Heal()),
                (Cut(*random.sample(HOSTS, 2)), Heal()),
                *[(BadLines(loss, 0.02), BadLines(0, 0.02)) for loss in (0.1, 0.4)],
            ]
        fault, recovery = random.choice(faults)
        recoveries.append(recovery)
        steps += [fault, Wait(round(random.uniform(0, 3 if is_graceful else 5), 3))]
        while recoveries and random.random() < 0.7:
            steps += [recoveries.pop(0), Wait(round(random.uniform(0, 3), 3))]
    return Schedule(HOSTS, (*steps, Tell(ledger)), ledger.seed)


def _recovery_time(ledger: Ledger) -> float:
    """Return the seconds after the last step within which every shard must serve a request."""
    if ledger.is_graceful:
        return TIMEOUT
    config = Config.lan()
    held = LEASE_PERIODS * config.probe_period + config.drain_timeout  # for an owner that fell silent
    return 2 * TIMEOUT + 4 + held


def play(seed: int, backend: Backend | None = None, draw: Callable[[Ledger], Schedule] = draw) -> Ledger:
    """Play a seed's schedule, which is graceful if the seed is even. Returns the ledger."""
    ledger, backend = Ledger(seed), backend or BACKENDS[seed % 3]
    library = trio if backend == "trio" else asyncio
    program = partial(run_threads, ledger) if backend == "threads" else partial(run_async, ledger, library)
    draw(ledger).play(program, within=_recovery_time(ledger), backend=backend)
    ledger.require("recovery", not ledger.keeps_asking, f"only shards {ledger.recovered} were served")
    ledger.require("outcome", not ledger.open_calls, f"{ledger.open_calls} call(s) never ended")
    return ledger
