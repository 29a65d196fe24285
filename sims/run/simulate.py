"""Translates a scenario to a schedule, and runs that with an observer in place of the invariant checks."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from gossipgroups.events import Event, MemberJoinedGroup, MemberLeftGroup
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.ids import Address
from gossipgroups.simulator.recording import Recording
from gossipgroups.simulator.scenario import GROUP, SUSPENDED, Change, Scenario
from gossipgroups.simulator.summary import Summary, Traffic, summarise
from gossipgroups.simulator.views import Views
from gossipgroups.testing.medium import HEADER_BYTES, Line
from sims.engine import Process, Simulation, Watcher, host_of
from sims.schedules.schedule import Schedule, begin
from sims.schedules.steps import MAX_WAIT, Fault, Heal, Launch, Partition, Step, Wait, Weather, Within

FAULTS = {"kill": "crash", "power_off": "crash silent", "stop": "stop", "pause": "pause", "busy": "busy"}
"""The schedule fault that starts each kind of outage."""


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of one run."""

    seed: int
    trace: str
    summary: Summary
    recording: Recording | None


def schedule_of(scenario: Scenario, seed: int) -> Schedule:
    """Return the schedule that `simulate` runs."""
    steps = tuple(_steps(scenario))
    return Schedule(
        seed,
        scenario.slots,
        0,
        groups=(GROUP,),
        steps=steps,
        connections=True,
        config=scenario.config,
        grace=True,
    )


def _steps(scenario: Scenario) -> Iterator[Step]:
    yield Weather(Line(latency=scenario.zone_latency, loss=scenario.loss))
    if scenario.latency != scenario.zone_latency:
        for zone in range(len(scenario.zones)):
            yield Within(tuple(scenario.zone_slots(zone)), Line(latency=scenario.latency, loss=scenario.loss))
    now: float = -scenario.warm_up
    cuts: list[frozenset[int]] = []
    for change in scenario.changes():
        yield from _wait(change.time - now)
        now = change.time
        if change.outage.kind == "cut":
            (cuts.append if change.is_start else cuts.remove)(change.outage.slots)
            yield _partition(cuts)
        else:
            yield from (_process_step(scenario, change, slot) for slot in sorted(change.outage.slots))
    yield from _wait(scenario.duration - now)


def _wait(seconds: float) -> Iterator[Step]:
    while seconds > 0:
        yield Wait(min(seconds, MAX_WAIT))
        seconds -= MAX_WAIT


def _partition(cuts: Sequence[frozenset[int]]) -> Step:
    """Combine overlapping cuts: two nodes are connected if no cut separates them."""
    sides: dict[tuple[bool, ...], list[int]] = {}
    for slot in sorted(frozenset().union(*cuts)):
        sides.setdefault(tuple(slot in cut for cut in cuts), []).append(slot)
    return Partition(tuple(map(tuple, sides.values()))) if sides else Heal()


def _process_step(scenario: Scenario, change: Change, slot: int) -> Step:
    if change.is_start:
        return Fault(FAULTS[change.outage.kind], slot)
    if change.outage.kind in SUSPENDED:
        return Fault("resume", slot)
    return Launch(slot, GROUP, tuple(range(scenario.seed_nodes)))


class _Observer(Watcher):
    def __init__(self, scenario: Scenario, views: Views, traffic: Traffic) -> None:
        self._warm_up = scenario.warm_up
        self._views = views
        self._traffic = traffic
        self._slots = {host_of(slot): slot for slot in range(scenario.slots)}
        self._members = {f"member-{slot}": slot for slot in range(scenario.slots)}

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        for event in events:
            if isinstance(event, MemberJoinedGroup | MemberLeftGroup):
                self._views.callback(
                    # Waits accumulate rounding errors, which could put a callback before its cause.
                    round(self._simulation.now - self._warm_up, 6),
                    self._slots[process.host],
                    self._members[event.member_id],
                    joined=isinstance(event, MemberJoinedGroup),
                    converged=event.converged,
                )

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        now = self._simulation.now - self._warm_up
        self._traffic.add(now, self._slots[process.host], 1, len(datagram) + HEADER_BYTES)


def simulate(
    scenario: Scenario, seed: int, *, record: bool = False, on_second: Callable[[], None] | None = None
) -> Result:
    """Run a scenario. `on_second` is called after every simulated second."""
    traffic = Traffic(scenario)
    recording = Recording(scenario, traffic) if record else None
    views = Views(scenario, None if recording is None else recording.note)
    schedule = schedule_of(scenario, seed)
    world = begin(schedule, [_Observer(scenario, views, traffic)], checked=False)

    def tick() -> None:
        if on_second is not None:
            on_second()
            world.simulation.after(1.0, tick)

    world.simulation.after(1.0, tick)
    for step in schedule.steps:
        step.take(world)
    summary = summarise(scenario, views, traffic)
    for figures in (figures for sides in summary for figures in sides.values() if figures.evicted):
        figures.evicted_in_seeds.add(seed)
    return Result(seed, world.simulation.trace_hash, summary, recording)
