"""Adds slow loads, `max_moves`, drains and changes of weight to the cases of the availability search."""

from dataclasses import dataclass, replace
from random import Random

from sims.jobs.plain import cases as plain
from sims.jobs.plain.cases import Case, Replayable

SCENARIOS = (*plain.SCENARIOS, *["none"] * 5)
"""Cases without faults are more frequent here, because only they bound the moves."""


@dataclass(frozen=True, repr=False)
class Drain(Replayable):
    """From `at` seconds after the jobs have settled, a member drains. Its host never starts another."""

    host: str
    wait: float = 0.0
    deadline: float | None = None
    replacement: str = ""
    """One of the case's hosts, which first starts `delay` seconds into the drain."""
    delay: float = 0.0
    at: float = 0.0


@dataclass(frozen=True, repr=False)
class Reweigh(Replayable):
    """At `at` seconds after the jobs have settled, a host sets its weight, also for its later members."""

    host: str
    weight: int | None
    at: float = 0.0


@dataclass(frozen=True, repr=False)
class ShareCase(Case):
    """A schedule in which each member passes one `Share` to all of its jobs, which must have shards."""

    load: float = 1.0
    """Seconds until a run shares its state."""
    max_moves: int | None = None
    drains: tuple[Drain, ...] = ()
    reweighs: tuple[Reweigh, ...] = ()

    @property
    def replacements(self) -> set[str]:
        return {drain.replacement for drain in self.drains} - {""}

    @property
    def changes(self) -> list[float]:
        """The times at which a drain, a replacement or a weight changes the assignment."""
        arrivals = [drain.at + drain.delay for drain in self.drains if drain.replacement]
        return arrivals + [drain.at for drain in self.drains] + [change.at for change in self.reweighs]


def scenario_of(seed: int) -> str:
    return SCENARIOS[seed % len(SCENARIOS)]


def draw(seed: int, *, has_majority: bool = False) -> ShareCase:
    """Draw a case. A member that drains may also have a fault."""
    rng = Random(f"share {seed} {has_majority}")
    base = plain.draw(seed, has_majority=has_majority, scenario=scenario_of(seed), is_long=False)

    def seconds(*choices: float) -> float:
        return round(rng.choice(choices) * rng.uniform(0.8, 1.2), 2)

    # Among fewer than four voters, a drain alone can cost the quorum.
    hosts = "abcd" if has_majority and not base.faults else base.hosts
    drains, remaining = [], len(hosts)
    number = rng.choice([0, 1, 1, 1, 1] if has_majority else [0, 1, 1, 1, 2, 2])
    for host, spare in zip(rng.sample(hosts, number), "xy", strict=False):
        deadline = rng.choice([None, None, seconds(0, 2, 6, 15)])
        drain = Drain(host, seconds(0, 0, 3, 8, 20), deadline, at=seconds(0, 0.5, 3, 8))
        if rng.random() < 0.6 or remaining <= len(hosts) // 2 + 1:
            drain = replace(drain, replacement=spare, delay=seconds(0, 1, 5))
        remaining -= not drain.replacement
        drains.append(drain)
    reweighs = tuple(
        Reweigh(rng.choice(hosts), rng.choice([None, 1, 2, 3, 5]), seconds(0.1, 2, 6, 12))
        for _ in range(rng.choice([0, 0, 1, 2] if drains else [1, 2, 3]))
    )
    # Tokens rely on the wall clock after a voter is replaced, or once every member that knew them has gone.
    may_forget = has_majority or set(hosts) <= {one.host for one in drains} | {
        one.host for one in base.faults
    }
    hosts += "".join(drain.replacement for drain in drains)
    jobs = tuple(replace(work, shards=work.shards or 9) for work in base.jobs[: rng.choice([1, 1, 2])])
    if majority := jobs[0].majority:
        # Renewals dominate the cost, so there is one job, and the default lease is rare.
        lease = max(majority.lease, rng.choice([6.0, 12.0, 18.0, 18.0]))
        jobs = (replace(jobs[0], majority=replace(majority, of=len(hosts), lease=lease)),)
    return ShareCase(
        hosts,
        jobs,
        base.faults,
        base.preset,
        cleanup=base.cleanup,
        weights=base.weights,
        limits=base.limits,
        hosted=base.hosted,
        doubt_timeout=base.doubt_timeout,
        clock_offsets=None if may_forget else base.clock_offsets,
        seed=seed,
        load=seconds(0, 0.5, 2, 2, 6),
        max_moves=rng.choice([None, 1, 1, 2, 3]),
        drains=tuple(drains),
        reweighs=reweighs,
    ).with_drawn_past()
