"""Records one history: a warm-up, a storm of faults, and a calm in which the cluster must settle."""

import time
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from pathlib import Path
from random import Random

import trio

from sims.nemesis.checks import SETTLING, Check
from sims.nemesis.cluster import Cluster, Libraries, open_cluster
from sims.nemesis.faults import FAULTS, LOSSES, PROCESS_FAULTS, Fault, Injection, resources
from sims.nemesis.history import History
from sims.nemesis.journal import read_journals
from sims.nemesis.settings import CALM_FILE, Settings
from sims.nemesis.verdict import find_stall

CHECK_INTERVAL = 5.0


class Nemesis:
    """Injects faults into a cluster. The seed fixes their kinds, but their targets depend on the timing."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._settings, self._journal = cluster, cluster.settings, cluster.journal
        self._numbers = count(1)
        self._taken: set[object] = set()
        self._lost = 0

    async def run(self) -> float:
        """Play the whole history, and return the time of its end."""
        await self._storm()
        (self._journal.folder / CALM_FILE).touch()
        self._journal.write("calm")
        deadline, was_settled = time.monotonic() + self._settings.settle_timeout, False
        while True:
            history = await self._read_later()
            is_settled = await _passes(history, *SETTLING)
            if (is_settled and was_settled) or history.end > deadline or find_stall(history):
                return history.end
            was_settled = is_settled

    async def wait_for_violation(self, check: Check) -> float:
        """Return a time by which a check has failed."""
        while True:
            history = await self._read_later()
            if not await _passes(history, check):
                return history.end

    async def _read_later(self) -> History:
        """Wait for an interval, and return the history up to then."""
        await trio.sleep(CHECK_INTERVAL)
        now = time.monotonic()
        return await trio.to_thread.run_sync(lambda: History(read_journals(self._journal.folder), end=now))

    async def _storm(self) -> None:
        settings, random = self._settings, Random(f"{self._settings.seed} storm")
        until_voting = settings.lease + settings.cleanup
        await trio.sleep(until_voting + 2)
        end = trio.current_time() + settings.storm
        async with trio.open_nursery() as nursery:
            while settings.faults and trio.current_time() < end:
                fault = FAULTS[random.choice(settings.faults)]
                if settings.is_graceful:
                    await self._inject(fault)
                    gap = (
                        until_voting / 2
                    )  # closer restarts could leave no majority, which deserves a warning
                else:
                    for _ in range(random.choice([1, 1, 1, 2, 3]) if fault in PROCESS_FAULTS else 1):
                        nursery.start_soon(self._inject, fault)
                    gap = random.expovariate(1 / settings.fault_gap)
                await trio.sleep_until(min(end, trio.current_time() + gap))
            await trio.sleep_until(end)

    async def _inject(self, fault: Fault) -> None:
        if fault in LOSSES and self._lost == self._settings.max_lost:
            return
        number = next(self._numbers)
        random = Random(f"{self._settings.seed} fault {number}")
        if free := [slot for slot in self._cluster.slots if not resources(fault, slot) & self._taken]:
            slot = random.choice(free)
            self._taken |= resources(fault, slot)
            self._lost += fault in LOSSES
            self._journal.write("fault", number=number, fault=fault.__name__, text=slot.name)
            await fault(Injection(self._cluster, slot, number, random))
            self._journal.write("healed", number=number)
            self._taken -= resources(fault, slot)


async def _passes(history: History, *checks: Check) -> bool:
    return await trio.to_thread.run_sync(lambda: not any(any(check(history)) for check in checks))


async def record(settings: Settings, libraries: Libraries, folder: Path, until: Check | None = None) -> None:
    """Record a history in an empty folder. It ends early if the check `until` fails."""
    async with open_cluster(settings, libraries, folder) as cluster, trio.open_nursery() as nursery:

        async def end_after(wait: Callable[[], Awaitable[float]]) -> None:
            cluster.journal.write("end", time=await wait())
            nursery.cancel_scope.cancel()

        nemesis = Nemesis(cluster)
        nursery.start_soon(end_after, nemesis.run)
        if until is not None and until not in SETTLING:
            nursery.start_soon(end_after, partial(nemesis.wait_for_violation, until))
