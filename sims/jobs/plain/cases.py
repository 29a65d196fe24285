"""Describes a cluster, its jobs and its faults for the availability search, and draws such cases by seed."""

from collections.abc import Sequence
from dataclasses import dataclass, field, fields, replace
from itertools import count
from random import Random
from typing import Self

from gossipgroups import Config, Majority, owner
from gossipgroups.config import PRESETS
from gossipgroups.jobs.rules.job import Job
from gossipgroups.testing import Line, Uniform
from sims.ageing.past import NO_PAST, Past, draw_past

GROUP = "workers"
ROUND_TRIPS = {"local": 0.0002, "lan": 0.002, "wan": 0.2}
KINDS = {
    "stop": "the process stops gracefully, and is restarted",
    "crash": "the process is killed, and is restarted",
    "vanish": "the machine goes down, and is restarted",
    "isolate": "the machine reaches no other",
    "pause": "the machine is frozen",
    "busy": "the process is frozen, but its kernel accepts connections",
    "block": "the event loop of the jobs is blocked, but gossip continues",
    "raise": "all jobs on the member raise",
    "poison": "shard 0 of the first job raises on every member",
    "lease": "the application does not renew the coordinator's lease",
    "arguments": "the process is replaced by one that passes other arguments",
}
SILENT = {"vanish", "isolate", "pause", "busy"}
"""Faults that only the failure detector notices."""
FAILURES = {"raise", "poison", "block"}
"""Faults that put a member in the failed tier."""
SCENARIOS = (*KINDS, "standby", "seeds", "two", "none")
"""Each kind, a busy standby while another member stops, seeds that restart together, two simultaneous
faults, and no fault.
"""
LONG_FAULT = 1200.0


@dataclass(frozen=True, repr=False)
class Replayable:
    def __repr__(self) -> str:
        """Return source code that omits the defaults."""
        values = ((each, getattr(self, each.name)) for each in fields(self))
        listed = ", ".join(f"{each.name}={value!r}" for each, value in values if value != each.default)
        return f"{type(self).__name__}({listed})"


@dataclass(frozen=True, repr=False)
class Work(Replayable):
    """A job that every member calls for. Without `shards`, it is a single job."""

    key: str = ""
    shards: int | None = None
    majority: Majority | None = None
    min_members: int = 1

    @property
    def count(self) -> int:
        return self.shards or 1

    @property
    def job(self) -> Job:
        return Job(GROUP, self.key.encode(), self.shards)


@dataclass(frozen=True, repr=False)
class Fault(Replayable):
    """From `at` seconds after the jobs have settled, a fault is present for `down` and absent for `up`."""

    kind: str
    host: str = ""
    """Empty for "poison". A host has at most one fault at a time."""
    down: float = 10.0
    up: float = 0.0
    times: int = 1
    at: float = 0.0

    @property
    def duration(self) -> float:
        return self.times * (self.down + self.up) - self.up


@dataclass(frozen=True, repr=False)
class Case(Replayable):
    """One schedule. Each letter of `hosts` is a member, which gets a new member id at each start."""

    hosts: str = "abc"
    jobs: tuple[Work, ...] = (Work(shards=6),)
    faults: tuple[Fault, ...] = ()
    preset: str = "lan"
    seeds: str = ""
    """The hosts that are seeds, if not all."""
    cleanup: float = 0.0
    """Seconds that a cancelled job takes to end."""
    weights: dict[str, int] | None = None
    limits: dict[str, int] | None = None
    clock_offsets: dict[str, float] | None = None
    watch: float = 0.0
    """Minimum seconds to continue after the faults. Otherwise a run ends once it is balanced and quiet."""
    seed: int = 0
    hosted: dict[str, int] | None = None
    """How many members each host's process also hosts in the group. They must not affect the jobs."""
    doubt_timeout: float | None = field(default=None, kw_only=True)
    """With 0, both sides of a partition run the jobs, and the rules for conflicts must end that."""
    past: Past = field(default=NO_PAST, kw_only=True)
    """What the first processes live through before they join the group. Its residents are the `slots`."""

    @property
    def config(self) -> Config:
        return PRESETS[self.preset]().but(doubt_timeout=self.doubt_timeout)

    @property
    def slots(self) -> str:
        """The hosts of all nodes, including any that run no jobs."""
        return self.hosts

    def config_of(self, host: str) -> Config:
        return self.past.config_of(self.slots.index(host), self.config)

    def with_drawn_past(self) -> Self:
        return replace(self, past=draw_past(self.seed, len(self.slots), self.config))

    @property
    def line(self) -> Line:
        return Line(latency=Uniform(0.45 * ROUND_TRIPS[self.preset], 0.55 * ROUND_TRIPS[self.preset]))

    @property
    def kinds(self) -> set[str]:
        return {fault.kind for fault in self.faults}

    def weight(self, host: str) -> int:
        return (self.weights or {}).get(host, 1)

    def limit(self, host: str, work: Work) -> int:
        return (self.limits or {}).get(host, work.count) if work.shards else 1


def scenario_of(seed: int) -> str:
    return SCENARIOS[seed % len(SCENARIOS)]


def draw(
    seed: int,
    *,
    has_majority: bool = False,
    scenario: str | None = None,
    preset: str | None = None,
    is_long: bool | None = None,
) -> Case:
    """Draw a case. The seed also chooses the options that are left out.

    Small clusters and short faults are the most frequent, because CPU time grows with both.
    """
    rng, scenario = Random(f"{seed} {has_majority}"), scenario or scenario_of(seed)
    if is_long is None:
        is_long = rng.random() < 0.025 and scenario not in ("standby", "seeds", "none")
    preset = preset or ("wan" if is_long or rng.random() < 0.25 else "lan")
    sizes = [3] * (12 if has_majority else 5) + [4, 4, 5]
    if scenario in ("standby", "seeds", "two"):
        sizes = [4, 4, 4, 5]  # two members stay healthy, so that they can confirm each other's suspicions
    hosts = "abcde"[: min(sizes) if is_long else rng.choice(sizes)]

    majority = None
    if has_majority:
        # Renewals dominate the cost, so the default lease is rare where the cluster must run for long.
        leases = [6.0] if scenario == "none" else [6.0, 12.0, 12.0] if preset == "lan" else [24.0]
        majority = Majority(len(hosts), lease=90.0 if is_long else rng.choice(leases), cleanup=2.0)
    jobs = _draw_jobs(rng, scenario, len(hosts), majority)
    victims = rng.sample(hosts, 2)
    if jobs[0].shards is None and rng.random() < 0.8:  # most faults on idle members would change nothing
        victims = _by_rank(jobs[0], hosts)[:2]
    faults = _draw_faults(rng, scenario, victims, 1 if preset == "lan" else 3, is_long)
    case = Case(hosts, jobs, faults, preset, cleanup=rng.choice([0.0, 0.0, 0.5, 1.5]), seed=seed)
    if scenario == "seeds":
        case = replace(case, seeds="".join(fault.host for fault in faults))
    if jobs[0].shards and rng.random() < 0.25:
        case = replace(case, weights={host: rng.choice([1, 2, 3]) for host in hosts})
    if jobs[0].shards and rng.random() < 0.15:
        case = replace(case, limits={rng.choice(hosts): rng.choice([1, 2])})
    if rng.random() < 0.6:
        # A voter that starts again has forgotten the tokens, and relies on the wall clock.
        may_forget = case.kinds & {"stop", "crash", "vanish", "arguments", "lease"}
        skew = 0.49 * (majority.lease + majority.cleanup) if majority and may_forget else 86_400
        case = replace(case, clock_offsets={host: round(rng.uniform(-skew, skew), 1) for host in hosts})
    hosting = Random(f"{seed} hosted")  # separate, so that a seed keeps its other choices
    if hosting.random() < 0.3:
        case = replace(case, hosted={host: hosting.choice([1, 4, 20]) for host in victims})
    if case.kinds & SILENT and Random(f"{seed} doubt").random() < 0.25:
        case = replace(case, doubt_timeout=0)
    case = case.with_drawn_past()
    if scenario == "none":
        return replace(case, watch=15.0)
    # Some cases outlast the longest probation or penalty, whose end might move shards.
    if rng.random() < (0.01 if has_majority else 0.04):
        return replace(case, watch=320.0 if case.kinds & FAILURES else 130.0)
    return case


def _draw_jobs(rng: Random, scenario: str, members: int, majority: Majority | None) -> tuple[Work, ...]:
    shapes = [2, 5, 7, 12] if scenario == "poison" else [None, None, 2, 5, 7, 12]
    first = Work("0", rng.choice(shapes), majority, rng.choice([1, 1, 1, members // 2 + 1]))
    jobs = [first]
    number = rng.choice([2, 3] if scenario == "none" else [1] * (10 if majority else 4) + [2, 2, 3])
    for _ in range(1, number):
        is_plain = scenario != "none" and rng.random() < 0.6
        work = Work("", rng.choice([first.shards, None, 3]), None if is_plain else majority)
        keys = (replace(work, key=str(key)) for key in count(int(jobs[-1].key) + 1))
        if rng.random() < 0.6:  # such jobs share their writes and their convergence
            keys = (other for other in keys if other.job.claim_group == first.job.claim_group)
        jobs.append(next(keys))
    return tuple(jobs)


def _by_rank(work: Work, hosts: str) -> list[str]:
    """Return the hosts in the order in which their first members are offered a single job."""
    names, ranked = {f"{host}{number}" for number, host in enumerate(hosts)}, []
    while name := owner(names, work.key):
        names.remove(name)
        ranked.append(name[0])
    return ranked


def _draw_faults(
    rng: Random, scenario: str, victims: Sequence[str], scale: int, is_long: bool
) -> tuple[Fault, ...]:
    def seconds(*choices: float) -> float:
        return round(rng.choice(choices) * rng.uniform(0.8, 1.2), 2)

    def repeated(kind: str, host: str) -> Fault:
        host = "" if kind == "poison" else host
        if is_long and rng.random() < 0.3:
            return Fault(kind, host, LONG_FAULT)
        if is_long:
            down, up = seconds(25, 50), seconds(3, 12, 40)
            return Fault(kind, host, down, up, int(LONG_FAULT // (down + up)) + 2)
        if rng.random() < 0.1:  # beyond `busy_timeout` and every lease
            return Fault(kind, host, seconds(80))
        down = scale * seconds(*((4, 7) if kind == "lease" else (0.5, 2, 5, 12)))
        times = rng.choice([1, 1, 2, 3] if down > 8 else [1, 1, 2, 3, 5])
        return Fault(kind, host, round(down, 2), seconds(0.7, 3, 8), times, at=seconds(0, 0.5))

    one, other = victims
    if scenario == "none":
        return ()
    if scenario == "standby":
        kind = rng.choice(["busy", "busy", "pause", "block"])
        stop = Fault("stop", one, seconds(30), at=scale * seconds(0.1, 3))
        return Fault(kind, other, seconds(40)), stop
    if scenario in ("block", "arguments") and rng.random() < 0.6:  # these matter most when a job must move
        restart = Fault(rng.choice(["stop", "crash"]), one, seconds(1, 20), at=scale * seconds(3))
        return Fault(scenario, other, LONG_FAULT if is_long else seconds(50)), restart
    if scenario == "seeds":
        kind, down = rng.choice(["crash", "stop"]), seconds(0.1, 3, 12)
        return Fault(kind, one, down), Fault(kind, other, down)
    if scenario == "two":
        first, second = rng.choice(list(KINDS)), rng.choice([kind for kind in KINDS if kind != "poison"])
        if is_long:  # a restarted member must regain its share while the other fault continues
            return repeated(first, one), Fault("stop", other, seconds(15), at=seconds(100, 400))
        return repeated(first, one), replace(repeated(second, other), at=seconds(0, 1, 4))
    return (repeated(scenario, one),)
