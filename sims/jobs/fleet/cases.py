"""Describes a fleet that keeps replacing its machines, and draws such cases by seed."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import pairwise
from random import Random
from string import ascii_letters

from gossipgroups import Config, Majority
from gossipgroups.config import PRESETS
from sims.jobs.fleet.aliases import ALIAS_KINDS
from sims.jobs.plain.cases import Case, Replayable, Work

SEEDS = "st"
"""The slots of dedicated seeds. The workers' slots are `Case.hosts`."""
JOIN_TIMEOUT = 45.0
"""Longer than any DNS lag, as the manual advises."""
DOUBT_PERIODS = 25
"""`doubt_timeout` in probe periods. It outlasts a lost owner's lease and cleanup."""
ENDS = ("stop", "crash", "vanish")
ABSENCES = {
    "sleep": "the machine is frozen, and its clock runs on",
    "suspend": "the machine is frozen and off the network, and its monotonic clock stops",
    "offline": "the machine runs, but reaches neither another nor a name server",
}
LAYOUTS = ("shared", "dedicated")
"""One name that resolves to every worker, or two seeds that run no jobs, each behind its own name."""
FIXED_SEEDS = "ab"
"""In the layout `fixed`, these workers are the seeds, each behind its own name."""
SCENARIOS = (
    *(f"{layout} {kind}" for kind in ("rollouts", *ABSENCES) for layout in LAYOUTS),
    "fixed restarts",
    *(f"{layout} {kind}" for kind in ("rotations", "stuck", "aliases") for layout in LAYOUTS),
)
MAX_DELIVERY = 24.0
"""The longest time that a rotation step takes to reach a host, beside one that is stuck."""
WORKERS = ascii_letters.replace(SEEDS, "")


@dataclass(frozen=True, repr=False)
class Replace(Replayable):
    """A rollout of these slots, or of all. Seeds and workers roll concurrently. Absent machines stay."""

    slots: str = ""
    end: str = "stop"
    at_once: bool = False


@dataclass(frozen=True, repr=False)
class Restart(Replayable):
    """Both fixed seeds end together, and start again at their addresses after `downtime` seconds."""

    downtime: float = 0.3
    end: str = "stop"


@dataclass(frozen=True, repr=False)
class Leave(Replayable):
    """A machine is absent until `Return`. One is absent at a time, and only one slot is ever suspended."""

    kind: str
    slot: str


@dataclass(frozen=True, repr=False)
class Return(Replayable):
    pass


@dataclass(frozen=True, repr=False)
class Wait(Replayable):
    seconds: float


@dataclass(frozen=True, repr=False)
class Distribute(Replayable):
    """A rotation step: each slot's key file gets these keys, out of "a" and "b", after its own delay."""

    keys: str
    delays: tuple[float, ...]


@dataclass(frozen=True, repr=False)
class Verify(Replayable):
    """Waits until every file has arrived, and every machine runs with the first key of its file."""


@dataclass(frozen=True, repr=False)
class Outage(Replayable):
    """A machine is down for some seconds, and then starts with whatever key file it has."""

    slot: str
    seconds: float
    end: str = "stop"


@dataclass(frozen=True, repr=False)
class Unstick(Replayable):
    """The stuck slot finally gets the latest key file, and a new machine."""


Step = Replace | Restart | Leave | Return | Wait | Distribute | Verify | Outage | Unstick


@dataclass(frozen=True, repr=False)
class FleetCase(Case):
    """One schedule. Each letter of `hosts` is a slot, which a succession of machines fills."""

    layout: str = "shared"
    steps: tuple[Step, ...] = ()
    dns_lag: float = 0.0
    """Seconds for which each of two name servers caches an answer, even an empty one."""
    probes_seeds: bool = True
    """Whether a rollout waits until a dedicated seed has started. It always waits for a worker."""
    forget_after: float = 86_400.0
    stuck: str = ""
    """The slot whose key file does not change until `Unstick`, as with a `subPath` mount."""
    reloads_keys: bool = True
    """If not, a process reads its keys once, as from `env:NAME`."""
    alias: str = ""
    """One of `ALIAS_KINDS`, if the seed names resolve to addresses that the seeds do not advertise."""
    state_size: int = 0
    """Bytes of empty groups that the cluster has before the first step."""

    @property
    def config(self) -> Config:
        """Old machines that vanish in a rollout are as many as the new ones, so the wait needs a limit."""
        config = super().config.but(forget_after=self.forget_after)
        return config.but(doubt_timeout=DOUBT_PERIODS * config.probe_period) if self.has_vanishing else config

    @property
    def has_vanishing(self) -> bool:
        return any(isinstance(step, Replace | Outage) and step.end == "vanish" for step in self.steps)

    @property
    def work(self) -> Work:
        (work,) = self.jobs
        return work

    @property
    def slots(self) -> str:
        return self.hosts + (SEEDS if self.layout == "dedicated" else "")

    @property
    def has_keys(self) -> bool:
        return any(isinstance(step, Distribute) for step in self.steps)

    @property
    def removes_key_early(self) -> bool:
        """Whether a key is removed without verifying the steps before."""
        return any(
            isinstance(step, Distribute) and len(step.keys) == 1 and before != Verify()
            for before, step in pairwise(self.steps)
        )

    @property
    def keeps_a_seed(self) -> bool:
        """Whether a seed that has started is left whenever another ends."""
        is_abrupt = any(isinstance(step, Replace) and step.at_once for step in self.steps)
        loses_all = is_abrupt or self._replaces_only_present_seed()
        return self.layout == "shared" or (self.probes_seeds and not loses_all)

    def _replaces_only_present_seed(self) -> bool:
        present = set(SEEDS)
        for step in self.steps:
            if isinstance(step, Leave):
                present.discard(step.slot)
            elif isinstance(step, Return):
                present = set(SEEDS)
            elif isinstance(step, Replace) and len(present) == 1 and present <= set(step.slots or SEEDS):
                return True
        return False

    def name_of(self, slot: str) -> str | None:
        """Return the seed name that resolves to the machines of a slot, if any."""
        seeds = FIXED_SEEDS if self.layout == "fixed" else SEEDS
        return "workers" if self.layout == "shared" else f"seed-{slot}" if slot in seeds else None


def scenario_of(seed: int) -> str:
    return SCENARIOS[seed % len(SCENARIOS)]


def draw(seed: int, *, has_majority: bool = False) -> FleetCase:
    """Draw one or two generations, which one machine may miss, a restart of the seeds, or a rotation.

    A rotation may pass a stuck host by, and a generation may start through aliases of its seeds.
    """
    return _draw_new_fleet(seed, has_majority=has_majority).with_drawn_past()


def _draw_new_fleet(seed: int, *, has_majority: bool) -> FleetCase:
    rng, (layout, kind) = Random(f"fleet {seed} {has_majority}"), scenario_of(seed).split()
    preset = rng.choice(["lan", "lan", "lan", "wan"])
    deadline = PRESETS[preset]().convergence_deadline
    hosts = WORKERS[: rng.choice([5, 16, 20, 30] if kind == "restarts" else [3, 3, 4])]
    slots = hosts + (SEEDS if layout == "dedicated" else "")
    majority = Majority(len(hosts), lease=12.0 if preset == "lan" else 24.0, cleanup=2.0)
    work = Work("0", rng.choice([None, 2, 5, 7, 12]), majority if has_majority else None)

    if kind == "restarts":
        restart = Restart(rng.choice([0.2, 0.3, 1.5, 4.0]), rng.choice(["stop", "crash"]))
        delay = Wait(round(rng.uniform(0, 5), 2))
        return FleetCase(hosts, (work,), preset=preset, seed=seed, layout=layout, steps=(delay, restart))

    if kind == "stuck":
        stuck, reloads_keys = rng.choice(hosts), rng.random() < 0.5
        rotation = tuple(_draw_stuck_rotation(rng, slots, stuck, reloads_keys=reloads_keys))
        case = FleetCase(hosts, (work,), preset=preset, seed=seed, layout=layout, steps=rotation)
        return replace(case, stuck=stuck, reloads_keys=reloads_keys)

    if kind == "aliases":
        # Behind a proxy, a seed cannot recognise its own alias, so only dedicated seeds have one.
        alias = rng.choice(list(ALIAS_KINDS)) if layout == "dedicated" else "address"
        keys = [Distribute("a", (0.0,) * len(slots))] if rng.random() < 0.5 else []
        replaced: tuple[Step, ...] = (*keys, Replace(end=rng.choice(["stop", "crash"])))
        case = FleetCase(hosts, (work,), preset=preset, seed=seed, layout=layout, steps=replaced)
        return replace(case, alias=alias, state_size=rng.choice([60_000, 120_000, 200_000]))

    if kind == "rotations":
        rotation = tuple(_draw_rotation(rng, slots))
        return FleetCase(hosts, (work,), preset=preset, seed=seed, layout=layout, steps=rotation)

    def wait(*choices: float) -> Wait:
        return Wait(round(rng.choice(choices) * rng.uniform(1, 1.2), 2))

    def rollout(*choices: str) -> Replace:
        return Replace(rng.choice(choices), rng.choice(["stop", "stop", *ENDS]), at_once=rng.random() < 0.3)

    # Replacing only the seeds leaves the workers without any address that still answers.
    parts = ("", "", SEEDS, hosts) if layout == "dedicated" else ("",)
    steps: list[Step] = [rollout(*parts)]
    if rng.random() < 0.3:
        steps += [wait(0, 3, 30), rollout(*parts)]
    if kind != "rollouts":
        # Most absences outlast the tombstones, and the age at which a stopped process counts as a ghost.
        steps = [
            Leave(kind, rng.choice(slots)),
            wait(0, 1, 8),
            *steps,
            wait(0, *[4 * deadline] * 4),
            Return(),
        ]
        if rng.random() < 0.3:  # its peers are then too young to be hearsay
            steps.insert(0, Replace(rng.choice(slots)))
        if rng.random() < 0.4:  # a machine starts while the returning one still has its old view
            steps += [wait(0, 0, 2), Replace(rng.choice(slots))]
    return FleetCase(
        hosts,
        (work,),
        preset=preset,
        cleanup=rng.choice([0.0, 0.0, 0.5, 1.5]),
        seed=seed,
        layout=layout,
        steps=(Wait(round(rng.uniform(0, 30), 2)), *steps),  # any phase of the periodic lookups
        dns_lag=rng.choice([0.0, 0.0, 5.0, 30.0, 30.0]),
        probes_seeds=layout == "shared" or rng.random() < 0.5,
        forget_after=rng.choice([2 * deadline] * 4 + [86_400.0]),
    )


def _draw_rotation(rng: Random, slots: str) -> Iterator[Step]:
    """The operator never waits before the switch, and sometimes not before the removal either."""
    for keys in ("ab", "ba", "b"):
        if keys == "b" and rng.random() < 0.8:
            yield Verify()
        yield Distribute(keys, tuple(round(rng.choice([0, 5, 60, 60]) * rng.random(), 1) for _ in slots))
        yield Wait(round(rng.choice([0, 3, 20]) * rng.random(), 2))
        if rng.random() < 0.6:
            yield Outage(rng.choice(slots), rng.choice([0, 0, 10, 25]), rng.choice(ENDS))
    yield Verify()


def _draw_stuck_rotation(rng: Random, slots: str, stuck: str, *, reloads_keys: bool) -> Iterator[Step]:
    """The operator lets each step reach every other host, but never notices the one that is stuck."""
    for keys in ("ab", "ba", "b"):
        if reloads_keys:
            yield Distribute(keys, tuple(round(MAX_DELIVERY * rng.random(), 1) for _ in slots))
            yield Wait(MAX_DELIVERY + 3)
        else:
            yield Distribute(keys, (0.0,) * len(slots))
            yield Replace(slots.replace(stuck, ""))
    yield Wait(30)
    yield Unstick()
