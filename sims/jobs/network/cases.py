"""Describes schedules of network faults, exits and starts, and draws them by seed.

A letter names a host, and the first process on it. Its capital names a second process on that host.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import permutations
from random import Random

from gossipgroups import Config
from sims.jobs.fleet.cases import SEEDS, Wait
from sims.jobs.plain import bounds as plain
from sims.jobs.plain.cases import Case, Replayable, Work

NEW_HOSTS = "xyz"
SCENARIOS = ("faults", "starts", "lost", "faults", "starts", "exits", "regrouping", "starts", "tie")
"""Random faults and exits, those with starts too, and splits alone. The others are a case's `promise`."""
CLEANUP_MARGIN = 0.05
"""Seconds by which the slowest cleanup is shorter than `drain_timeout`."""


@dataclass(frozen=True, repr=False)
class Split(Replayable):
    """Replaces all cuts with those between these sides. The other hosts form one more side."""

    sides: tuple[str, ...] = ()


@dataclass(frozen=True, repr=False)
class Cut(Replayable):
    """Also drops the traffic from the first host of each pair to the second."""

    pairs: tuple[str, ...]


@dataclass(frozen=True, repr=False)
class Loss(Replayable):
    share: float


@dataclass(frozen=True, repr=False)
class End(Replayable):
    """Processes "stop" or "crash" together, or their hosts "vanish". The step lasts until they have ended."""

    slots: str
    how: str = "stop"


@dataclass(frozen=True, repr=False)
class Start(Replayable):
    """A process starts with a new name and, unless it is a seed, on a new port."""

    slot: str


Step = Split | Cut | Loss | End | Start | Wait


@dataclass(frozen=True, repr=False)
class NetworkCase(Case):
    """One schedule. `hosts` are the first processes, and all but those in `SEEDS` run the jobs.

    After the steps, the network splits into `last_sides`, and a side with a majority must run every shard.
    Then it heals, the first processes that have ended start again, and every shard must run once.
    """

    steps: tuple[Step, ...] = ()
    last_sides: tuple[str, ...] = ()
    promise: str = ""
    """What bounds the idle time during the steps: "exits", "lost" or "tie"."""
    outdated: str = ""
    """The hosts that vote but apply no quorum rule, like those of 0.11.0."""

    @property
    def machines(self) -> str:
        """All hosts, including those that start later."""
        started = (step.slot for step in self.steps if isinstance(step, Start))
        return _hosts_of("".join([self.hosts, *started]))

    @property
    def lost(self) -> str:
        """In a case with the promise "lost", the hosts that vanish or are cut off."""
        ended = (step.slots for step in self.steps if isinstance(step, End))
        sides = (side for step in self.steps if isinstance(step, Split) for side in step.sides)
        return "".join([*ended, *sides]) if self.promise == "lost" else ""

    def config_of(self, host: str) -> Config:
        return self.config.but(doubt_timeout=0) if host in self.outdated else self.config


def _hosts_of(slots: str) -> str:
    return "".join(dict.fromkeys(slots.lower()))


def _workers_of(slots: Sequence[str]) -> list[str]:
    return [slot for slot in slots if slot not in SEEDS]


def scenario_of(seed: int) -> str:
    return SCENARIOS[seed % len(SCENARIOS)]


def draw(seed: int, *, has_majority: bool = False) -> NetworkCase:
    """Draw a case. In half of them, the cleanup takes all of `drain_timeout`."""
    if has_majority:
        raise ValueError("the jobs of this search have no majority lease; use the plain search")
    rng, scenario = Random(f"network {seed}"), scenario_of(seed)
    layouts = ["ab", "abcd", "abst", "abcs"]
    if scenario != "tie":
        layouts += ["abc", "abc", "abs", "abcde", "abcde", "abcst"]
    hosts = rng.choice(layouts[1:] if scenario == "lost" else layouts)
    seeds = "".join(host for host in hosts if host in SEEDS) or hosts[:3]
    if scenario != "tie" and rng.random() < 0.3:
        hosts += "".join(rng.sample(_workers_of(hosts), rng.choice([1, 2]))).upper()
    jobs = rng.choice([(Work("0", 7),), (Work("0", 7),), (Work("0"),), (Work("0", 3), Work("1"))])
    case = NetworkCase(hosts, jobs, preset=rng.choice(["lan"] * 7 + ["wan"]), seeds=seeds, seed=seed)
    slowest = case.config.drain_timeout - CLEANUP_MARGIN
    case = replace(case, cleanup=rng.choice([0.0, 0.5, slowest, slowest]))
    if scenario != "tie" and rng.random() < 0.2:  # a cluster in mid-upgrade
        case = replace(case, outdated=seeds if seeds[0] in SEEDS else hosts[1])

    promised = {"exits": _draw_exits, "lost": _draw_loss, "tie": _draw_tie}
    if scenario in promised:
        steps = (Wait(round(rng.uniform(0, 5), 2)), *promised[scenario](rng, case))
        return replace(case, steps=steps, promise=scenario)
    case = replace(case, steps=tuple(_draw_storm(rng, case, scenario)))
    return replace(case, last_sides=_draw_sides(rng, case.machines) if rng.random() < 0.5 else ())


def _draw_sides(rng: Random, hosts: str) -> tuple[str, ...]:
    order = "".join(rng.sample(hosts, len(hosts)))
    size = rng.randint(1, len(order) - 1)
    return (order[:size], order[size]) if rng.random() < 0.25 else (order[:size],)


def _draw_exits(rng: Random, case: NetworkCase) -> Iterator[Step]:
    """Up to all processes but one worker exit, together or in turn."""
    survivor = rng.choice(_workers_of(case.hosts))
    others = case.hosts.replace(survivor, "")
    slots = "".join(rng.sample(others, rng.randint(1, len(others))))
    for together in [slots] if rng.random() < 0.5 else list(slots):
        yield End(together, rng.choice(["stop", "crash"]))
        yield Wait(rng.choice([0, 0.3, 2, 8]))
    yield Wait(plain.held(case, case.jobs[0]))


def _draw_loss(rng: Random, case: NetworkCase) -> Iterator[Step]:
    """Fewer than half of the hosts are lost, or cut off, for longer than their shards may wait."""
    survivor = rng.choice(_workers_of(case.machines))
    others = case.machines.replace(survivor, "")
    lost = "".join(rng.sample(others, rng.randint(1, len(others) // 2)))
    yield End(lost, "vanish") if rng.random() < 0.5 else Split((lost,))
    yield Wait(70 * case.config.probe_period)


def _draw_tie(rng: Random, case: NetworkCase) -> Iterator[Step]:
    """The hosts split evenly. Then each worker of one side is replaced in turn, on its own host."""
    first = rng.choice(_workers_of(case.hosts))
    side = first + "".join(rng.sample(case.hosts.replace(first, ""), len(case.hosts) // 2 - 1))
    yield Split((side,))
    yield Wait(45 * case.config.probe_period)
    if not set(side) & set(case.seeds):  # no process could join this side
        return
    ready = Wait(round(plain.formation(case, case.jobs[0]), 2))
    has_surge = len(_workers_of(side)) == 1 or rng.random() < 0.5
    for slot in _workers_of(side):
        if has_surge:  # twice, so that the host has its seed's port again
            yield from (Start(slot.upper()), ready, End(slot), Start(slot), ready, End(slot.upper()), ready)
        else:
            yield from (End(slot), Start(slot), ready)
    yield Wait(plain.held(case, case.jobs[0]))


def _draw_storm(rng: Random, case: NetworkCase, scenario: str) -> Iterator[Step]:
    kinds = ["split"] * 5 + ["heal"]
    if scenario != "regrouping":
        kinds += ["cut", "cut", "loss", "stop", "crash", "vanish"]
    if scenario == "starts":
        kinds += ["restart"] * 4 + ["start"] * 3
    up, hosts = list(case.hosts), case.machines
    for number in range(rng.randint(3, 6)):
        kind, slot = rng.choice(kinds if number else ["split", "split", "split", *kinds[-3:]]), rng.choice(up)
        if kind == "split":
            yield Split(_draw_sides(rng, hosts))
        elif kind == "heal":
            yield from (Split(), Loss(0))
        elif kind == "cut":
            pairs = rng.sample(["".join(pair) for pair in permutations(hosts, 2)], rng.randint(1, len(hosts)))
            yield Cut((*pairs, *(pair[::-1] for pair in pairs)) if rng.random() < 0.5 else tuple(pairs))
        elif kind == "loss":
            yield Loss(rng.choice([0.05, 0.2, 0.4]))
        elif kind == "restart":
            yield from (End(slot, rng.choice(["stop", "crash"])), Start(slot))
        elif kind == "start":
            spare = case.hosts + "".join(_workers_of(hosts)).upper() + NEW_HOSTS
            up.append(rng.choice([one for one in spare if one not in up]))
            hosts = _hosts_of(hosts + up[-1])
            yield Start(up[-1])
        elif rest := [
            one for one in up if (one.lower() != slot.lower() if kind == "vanish" else one != slot)
        ]:
            up = rest
            yield End(slot, kind)
        periods = rng.choice([0.01, 0.3, 1, 2, 5, 10, 14, 17, 25, 30, 30] + [80] * (rng.random() < 0.3))
        yield Wait(round(periods * rng.uniform(0.9, 1.1) * case.config.probe_period, 2))
