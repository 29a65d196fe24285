"""Generates a random schedule from a seed.

Each schedule omits some step types and favours others, so that a large campaign covers rare combinations
(swarm testing: Groce et al., ISSTA 2012). A few schedules have 128 nodes and fewer steps. A
quarter of the others start from an old cluster (`sims.ageing`).
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Literal

from gossipgroups.protocol.wire.messages import SLOTS
from gossipgroups.testing.latency import Constant, Exponential, Latency, LogNormal, Recorded, Uniform
from gossipgroups.testing.medium import Line
from sims.ageing.past import draw_past
from sims.schedules.applications import HANDLERS, MIXED
from sims.schedules.attacker import ATTACKS
from sims.schedules.faults import FAULTS
from sims.schedules.operations import OPERATIONS
from sims.schedules.schedule import Schedule
from sims.schedules.steps import (
    HOST_ACTIONS,
    MAX_HOSTED,
    MAX_PADDING,
    Ask,
    Attack,
    Calm,
    Clear,
    Condition,
    Cut,
    Expire,
    Fault,
    Heal,
    Host,
    InFlight,
    Operate,
    Partition,
    Step,
    Wait,
    Weather,
)
from sims.schedules.world import CONFIG

GROUPS = ("red", "green", "blue")
MIN_NODES, MAX_NODES = 2, 12
LARGE = 128
LARGE_SHARE = 0.005
"""Fraction of seeds that produce `LARGE` nodes."""
NO_GRACE_FRACTION = 0.1
"""The fraction of schedules in which busy processes get no grace, as with `busy_timeout=0`."""
ENCRYPTED_FRACTION = 1 / 3
"""Fraction of schedules with an encrypted cluster."""
ATTACKS_WEIGHT = 4
ISOLATED_STARTS = ("start alone", "start with stale seeds", "start as own seed")
"""Starts that leave a process initially unable to find its peers."""
PARTITION_DURATIONS = (30.0, 30.0, 120.0)
"""Durations of long partitions, in seconds."""
FORGET_AFTER = (CONFIG.forget_after,) * 3 + (20.0,)
"""A quarter of schedules expire tombstones after 20 s. The default is far longer than any schedule."""
LATENCIES: tuple[Latency, ...] = (
    Constant(0.001),
    Constant(0.05),
    Uniform(0.0002, 0.002),
    Uniform(0.0, 0.4),
    Exponential(0.01),
    Exponential(0.15, 0.001),
    LogNormal(0.002, 0.5),
    LogNormal(0.02, 1.5),
    # One-way latencies between data centres, including one outlier from a stalled switch.
    Recorded((0.011, 0.0112, 0.0113, 0.0121, 0.014, 0.035, 0.21)),
)
CONDITIONS: dict[str, tuple[Any, ...]] = {
    "loss": (0.05, 0.5, 0.8),
    "duplication": (0.3,),
    "reordering": (0.1, 0.5),
    "bandwidth": (4_000.0, 20_000.0),
    "mtu": (300, 576, 1280),
}
"""Link impairments other than latency."""
QUEUE = 4_000
"""Queue capacity of a bandwidth-limited link, in bytes."""
ASKING_FRACTION = 0.75
"""Fraction of schedules that call `ask`."""
DEPLOYING_FRACTION = 0.15
"""Fraction of small schedules with a rolling deployment, and replies so short that downloads are long."""
HOSTING_FRACTION = 0.3
"""Fraction of small schedules in which nodes host several members."""
FEW_HOSTED = 5
"""The members that such a node hosts."""
FLOODING_FRACTION = 0.3
"""Fraction of those with a flood of joins and leaves."""
SLOW_LINK_FRACTION = 0.15
"""Fraction of small schedules that begin with a steady stream, or with a start on a thin link."""
MAX_NODES_FOR_LARGE_REPAIR = 5
"""Among more nodes, checking such a state is slow, and gossip removes most of the difference."""
LARGE_REPAIR_FRACTION = 0.3
"""Fraction of those schedules that end with hundreds of members that differ between two sides."""
RECREATING_FRACTION = 0.6
"""Fraction of aged schedules in which a forgetful node is the first to use a deleted group."""
STEADY = Line(latency=Constant(0.0005))
STEADY_LINES = (STEADY, STEADY, *(STEADY.but(bandwidth=12.5e6, queue=queue) for queue in (8_000, 16_000)))
"""Links without jitter, on which a burst is read in one turn. A short queue drops the end of each burst."""
ASK_TIMEOUTS = (0.003, 0.05, 0.25, 2.0, 8.0)

Steps = tuple[Step, ...]


@dataclass
class StepGenerator:
    """Generates random steps."""

    rng: random.Random
    nodes: int
    groups: tuple[str, ...]
    shared: float
    """Fraction of operations that use the member id shared by all slots."""

    @property
    def slot(self) -> int:
        return self.rng.randrange(self.nodes)

    @property
    def group(self) -> str:
        return self.rng.choice(self.groups)

    def wait(self) -> Steps:
        return (Wait(self.rng.choice((0.001, 0.002, 0.005, 0.02, 0.1, 0.5, 2.0, 2.0, 8.0))),)

    def operation(self, name: str) -> Steps:
        shared, apt = self.rng.random() < self.shared, self.rng.random() < 0.8
        return (Operate(name, self.slot, self.group, shared, apt),)

    def clear(self) -> Steps:
        return (Clear(self.slot, self.group, self.rng.random() < 0.5),)

    def recreate_group(self) -> Steps:
        """Empty, delete and recreate a group, possibly before peers learn of the deletion."""
        slot, group = self.slot, self.group
        recreate = Operate("join or create", self.slot, group, apt=False)
        return (Clear(slot, group), Operate("delete", slot, group, apt=False), *self.wait(), recreate)

    def restart(self) -> Steps:
        """Crash a process and rejoin with the same member id, possibly on a different port."""
        slot, group = self.slot, self.group
        join = Operate("join or create", slot, group, apt=False)
        start = self.rng.choice(("start", "start elsewhere"))
        return (
            join,
            *self.wait(),
            self._fault("crash", slot),
            *self.wait(),
            self._fault(start, slot),
            join,
        )

    def isolated_restart(self) -> Steps:
        """Crash a process, possibly after a leave, and rejoin from an isolated replacement."""
        slot, group = self.slot, self.group
        join = Operate("join or create", slot, group, apt=False)
        leave = (Operate("leave", slot, group, apt=False), *self.wait())
        # The other nodes are cut off, or suspended.
        others = min(self.nodes - 1, MAX_NODES)
        isolate, reconnect = self.rng.choice(
            (
                ((Partition(((slot,),)),), (Heal(),)),
                ((self._fault("pause", slot),) * others, (self._fault("resume", slot),) * others),
            )
        )
        return (
            *(join, *self.wait()),
            *(leave if self.rng.random() < 0.7 else ()),
            self._fault("crash", slot),
            *isolate,
            self._fault(self.rng.choice(ISOLATED_STARTS), slot),
            join,
            *self.wait(),
            *reconnect,
        )

    def long_partition(self) -> Steps:
        """Partition some slots for up to two minutes, restarting some of their processes meanwhile."""
        (partition,) = self.partition()
        cut_off = partition.sides[0]
        starts = (
            step
            for slot in cut_off
            if self.rng.random() < 0.5
            for step in (self._fault("crash", slot), self._fault(self.rng.choice(ISOLATED_STARTS), slot))
        )
        work = (step for _ in range(self.rng.randint(2, 8)) for step in self._work())
        delay = Wait(
            self.rng.choice(PARTITION_DURATIONS) if self.nodes <= MAX_NODES else min(PARTITION_DURATIONS) / 4
        )
        return (partition, *starts, *work, delay, *self._work(), Heal())

    def concurrent_recreation(self) -> Steps:
        """Empty, delete and recreate a group on both sides of a partition."""
        (partition,) = self.partition()
        group, here = self.group, self.rng.choice(partition.sides[0])
        there = self.rng.choice([other for other in range(self.nodes) if other not in partition.sides[0]])
        steps = [
            (
                Clear(slot, group, at_home=False),
                Operate("delete", slot, group, apt=False),
                Operate(self.rng.choice(("create", "join or create")), slot, group, apt=False),
                *self.wait(),
            )
            for slot in self.rng.choices((here, there), k=self.rng.randint(2, 4))
        ]
        return (partition, *(step for batch in steps for step in batch), Heal())

    def stall(self) -> Steps:
        """Pause a process so that its receive buffer overflows."""
        slot = self.slot
        return (
            self._fault("small buffer", slot),
            self._fault("pause", slot),
            Wait(self.rng.choice((0.5, 2.0, 10.0))),
            self._fault("resume", slot),
        )

    def long_call(self) -> Steps:
        """Keep a process busy, for less or more than its grace period, while the group changes."""
        slot, wait = self.slot, Wait(self.rng.choice((1.0, 3.0, 8.0)))
        return (self._fault("busy", slot), wait, *self._work(), wait, self._fault("resume", slot))

    def replacement(self) -> Steps:
        """Replace a process within milliseconds. Some successors end during their download."""
        slot, choose = self.slot, self.rng.choice
        end = self._fault(choose(("stop", "stop", "stop", "crash", "crash silent")), slot)
        start = self._fault(choose(("start", "start elsewhere")), slot)
        last = end if self.rng.random() < 0.25 else Operate("join or create", slot, self.group, apt=False)
        return (end, Wait(choose((0.001, 0.02, 0.05))), start, Wait(choose((0.004, 0.008, 0.03))), last)

    def hosting(self) -> Steps:
        """Join a few members on one node and change some of them. Its lease may expire at any point."""
        rng = self.rng
        join = Host(
            "join", self.slot, self.group, FEW_HOSTED, rng.choice((0.0, 0.02)), rng.random() < self.shared
        )
        changes = [replace(join, what=what, count=rng.randint(1, join.count)) for what in HOST_ACTIONS]
        return (join, *rng.choices([*changes, Expire(join.place)], k=rng.randint(0, 4)))

    def member_flood(self) -> Steps:
        """Join hundreds of members at once, followed by a stream of changes that overlaps later steps."""
        choose = self.rng.choice
        burst = Host("join", self.slot, self.group, MAX_HOSTED)
        stream = choose((replace(burst, what="leave"), replace(burst, place=self.slot)))
        end = choose(((), (Expire(burst.place),)))
        return (burst, replace(stream, interval=choose((0.001, 0.004))), Wait(choose((0.05, 0.5))), *end)

    def steady_stream(self) -> Steps:
        """Keep a group changing for longer than the convergence deadline, over distant links."""
        rng, group, seconds = self.rng, self.group, 1.5 * CONFIG.convergence_deadline
        writers = rng.sample(range(self.nodes), rng.randint(1, min(3, self.nodes)))
        count = round(rng.choice((20, 35)) * seconds / len(writers))
        joins = [Host("join", slot, group, count) for slot in writers]
        stream = (
            replace(join, what=rng.choice(("update", "leave")), interval=seconds / count) for join in joins
        )
        distance = Weather(Line(latency=Constant(rng.choice((0.015, 0.04, 0.075)))))
        return (*joins, distance, Wait(2.0), *stream, Wait(seconds + 1), Weather(Line()))

    def slow_start(self, slot: int) -> Steps:
        """Start a process behind a thin link with a deep queue. The state takes seconds to arrive."""
        rng = self.rng
        line = Line(
            latency=Constant(rng.choice((0.001, 0.04, 0.1))),
            bandwidth=rng.choice((16_000.0, 32_000.0, 125_000.0)),
            queue=rng.choice((64_000, 256_000)),
        )
        state = Host("join", 0, self.group, rng.choice((60, 150, MAX_HOSTED)), size=450)
        link = (Condition("ingress", slot, line), Condition("egress", slot, line))
        return (state, Wait(1.0), *link, self._fault("start", slot), Wait(rng.choice((3.0, 30.0))), Calm())

    def large_difference(self) -> Steps:
        """Change hundreds of members on both sides of a partition, which is left for the end to heal."""
        rng, size = self.rng, self.rng.choice((0, 200, MAX_PADDING, MAX_PADDING))
        writers = rng.sample(range(self.nodes), min(self.nodes, rng.randint(2, 3)))
        joins = [Host("join", slot, self.group, MAX_HOSTED, size=size) for slot in writers]
        changes = [replace(join, what=rng.choice(("update", "update", "update", "leave"))) for join in joins]
        partition = Partition((tuple(sorted(writers[::2])),))
        # The rumours run out meanwhile, unless the sides have declared each other dead.
        cut = (partition, *changes, Wait(rng.choice((0.5, 2.0, 8.0))))
        restart = (self._fault("crash", writers[0]), self._fault("start", writers[0]))
        return (*joins, Wait(2.0), *cut, *(restart if rng.random() < 0.25 else ()))

    def ask(self) -> Ask:
        """Make one call, a burst or a series. A few bursts exceed the limit on open requests to one node."""
        rng = self.rng
        handler = rng.choice((*HANDLERS, "slow", MIXED, MIXED, MIXED))
        count, interval = rng.choice(((1, 0.0), (4, 0.0), (6, 0.06), (8, 0.3), (8, 1.5)))
        to = tuple(self.slot for _ in range(rng.choice((0, 0, 0, 1, 3))))
        if rng.random() < 0.03:
            count, interval, to = SLOTS + 6, 0.0, (0,)
        timeout, size = rng.choice(ASK_TIMEOUTS), rng.choice((0, 0, 0, 1000))
        return Ask(self.slot, self.group, handler, timeout, count, interval, to, size)

    def fault(self, name: str) -> Steps:
        return (self._fault(name, self.slot),)

    def _fault(self, name: str, slot: int) -> Fault:
        amount = FAULTS[name].amount
        return Fault(name, slot, self.rng.choice(amount.usual) if amount else 0.0)

    def cut(self) -> Steps:
        source, target = self.rng.sample(range(self.nodes), 2)
        return (Cut(source, target, self.rng.random() < 0.5),)

    def partition(self) -> tuple[Partition]:
        """Split the slots into two or three random sides, the last of which is implicit."""
        named = self.rng.choice((1, 1, 1, 2)) if self.nodes > 2 else 1
        order = self.rng.sample(range(self.nodes), self.nodes)
        bounds = sorted(self.rng.sample(range(1, self.nodes), named))
        sides = (order[first:last] for first, last in zip([0, *bounds], bounds, strict=False))
        return (Partition(tuple(tuple(sorted(side)) for side in sides)),)

    def nat(self) -> Steps:
        """Put some or all slots behind NAT."""
        share = self.rng.choice((0.3, 1.0))
        return tuple(
            self._fault("translate", slot) for slot in range(self.nodes) if self.rng.random() < share
        )

    def heal(self) -> Steps:
        return (Heal(),)

    def calm(self) -> Steps:
        """Clear all faults, then run more operations."""
        work = (self._work() for _ in range(self.rng.randint(2, 16)))
        return (Calm(), *self.wait(), *(step for steps in work for step in steps))

    def _work(self) -> Steps:
        name = self.rng.choice(("join or create", "join", "leave", "update"))
        pause = Wait(self.rng.choice((0.002, 0.02, 0.1)))
        return (Operate(name, self.slot, self.group), pause)

    def line(self, max_impairments: int) -> Line:
        """Generate link conditions with a random latency and up to `max_impairments` impairments."""
        impairments = self.rng.sample(sorted(CONDITIONS), self.rng.randint(0, max_impairments))
        changes: dict[str, Any] = {name: self.rng.choice(CONDITIONS[name]) for name in impairments}
        if "bandwidth" in changes:
            changes["queue"] = QUEUE
        return Line(latency=self.rng.choice(LATENCIES), **changes)

    def network_conditions(self) -> Steps:
        return (Weather(self.line(2)),)

    def condition(self) -> Steps:
        where: Literal["egress", "ingress"] = self.rng.choice(("egress", "ingress"))
        return (Condition(where, self.slot, self.line(3)),)

    def in_flight(self) -> Steps:
        name: Literal["lose", "repeat"] = self.rng.choice(("lose", "repeat"))
        return (InFlight(name, self.rng.randint(1, 8)),)

    def attack(self) -> Steps:
        if (chance := self.rng.random()) < 0.1:
            return self._reflection()
        if chance < 0.2:
            return self._relay()
        name, count = self.rng.choice(tuple(ATTACKS)), self.rng.choice((1, 8, 64))
        return (Attack(name, count, self.rng.choice((0.0, 0.5, 5.0))),)

    def _reflection(self) -> Steps:
        """Start a process that receives nothing but reflections of its own discovery pings."""
        slot = self.slot
        return (
            Partition(((slot,),)),
            self._fault("crash", slot),
            self._fault("start elsewhere", slot),
            Attack("send back", 64, 1.0),
            Wait(2.0),
            Heal(),
        )

    def _relay(self) -> Steps:
        """Start a process whose peers' replies reach it only as the attacker's copies."""
        slot = self.slot
        return (
            *(Cut(other, slot) for other in range(self.nodes) if other != slot),
            self._fault("crash", slot),
            self._fault("start elsewhere", slot),
            Attack("send again from elsewhere", 64, 1.0),
            Wait(2.0),
            Heal(),
        )


KINDS: tuple[tuple[int, Callable[[StepGenerator], Steps]], ...] = (
    (4, StepGenerator.wait),
    *((weight, partial(StepGenerator.operation, name=name)) for name, (weight, _, _) in OPERATIONS.items()),
    (1, StepGenerator.clear),
    (2, StepGenerator.recreate_group),
    (1, StepGenerator.restart),
    (2, StepGenerator.isolated_restart),
    (1, StepGenerator.long_partition),
    (1, StepGenerator.concurrent_recreation),
    (1, StepGenerator.stall),
    *(
        (kind.weight, partial(StepGenerator.fault, name=name))
        for name, kind in FAULTS.items()
        if name != "busy"
    ),
    (2, StepGenerator.cut),
    (2, StepGenerator.partition),
    (2, StepGenerator.heal),
    (1, StepGenerator.calm),
    (2, StepGenerator.network_conditions),
    (1, StepGenerator.condition),
    (1, StepGenerator.in_flight),
    (ATTACKS_WEIGHT, StepGenerator.attack),
)
"""Step generators with their base weights. The first, waiting, is never omitted. The last, attacking, is
omitted if the attacker captures nothing.
"""


def is_large(seed: int, share: float = LARGE_SHARE) -> bool:
    """Return whether this seed's schedule has `LARGE` nodes."""
    return random.Random(f"large {seed}").random() < share


def draw(seed: int, large_share: float = LARGE_SHARE) -> Schedule:
    """Generate the schedule for a seed. `large_share` is the fraction of seeds with `LARGE` nodes."""
    rng = random.Random(seed)
    large = is_large(seed, large_share)
    nodes = LARGE if large else rng.randint(MIN_NODES, MAX_NODES)
    groups = GROUPS[: rng.choice((1, 1, 2, 3))]
    generator = StepGenerator(rng, nodes, groups, rng.choice((0.0, 0.1, 0.5)))
    weights = [weight * rng.choice((0, 1, 1, 4)) for weight, _ in KINDS]
    recorded = rng.choice((0.0, 0.0, 0.2, 1.0))
    weights[-1] = ATTACKS_WEIGHT * bool(recorded) * rng.choice((1, 4))
    weights[0] = KINDS[0][0] * rng.choice((2, 4))
    count = rng.randint(4, 16) if large else rng.randint(12, 72)
    kinds = [draw_steps for _, draw_steps in rng.choices(KINDS, weights, k=count)]
    if rng.random() < 0.5:
        kinds.insert(0, StepGenerator.network_conditions)
    if rng.random() < 0.3:
        kinds.insert(0, StepGenerator.nat)
    kinds.append(StepGenerator.calm)
    schedule = Schedule(
        seed,
        nodes,
        up=rng.choice((nodes, rng.randint(1, nodes))),
        head_start=rng.choice((0.0, 0.5)),
        together=rng.choice((8, 1)),
        groups=groups,
        sealed=rng.random() < ENCRYPTED_FRACTION,
        recorded=recorded,
        forget_after=rng.choice(FORGET_AFTER),
        steps=tuple(step for draw_steps in kinds for step in draw_steps(generator)),
        threads=rng.random() < 0.5,
        connections=rng.random() < 0.7,
    )
    for add_steps in (
        _add_busy_processes,
        _add_asks,
        _add_deployment,
        _add_hosted_members,
        _add_slow_links,
        _add_large_repair,
        _add_past,
    ):
        schedule = add_steps(schedule, generator)
    return schedule


def _add_past(schedule: Schedule, generator: StepGenerator) -> Schedule:
    """Age some clusters. Most then first re-create a forgotten group, while no fault excuses a failure."""
    past = draw_past(schedule.seed, schedule.nodes, schedule.node_config, may_query=True)
    if schedule.nodes > MAX_NODES or not past:
        return schedule
    steps = schedule.steps
    if generator.rng.random() < RECREATING_FRACTION:
        recreate = Operate("join or create", past.forgetful[0], generator.group)
        steps = (recreate, Wait(CONFIG.convergence_deadline + 0.5), *steps)
    return replace(schedule, past=past, steps=steps)


def _add_large_repair(schedule: Schedule, generator: StepGenerator) -> Schedule:
    """End with a large difference on steady links. It is drawn late, so the other schedules are unchanged."""
    rng = generator.rng
    if schedule.nodes > MAX_NODES_FOR_LARGE_REPAIR or rng.random() >= LARGE_REPAIR_FRACTION:
        return schedule
    if any(isinstance(step, Host) and step.count > FEW_HOSTED for step in schedule.steps):
        return schedule  # a node could end up with more than `MAX_HOSTED` allows for
    # With shorter replies, these hundreds of members behave like thousands.
    repair_datagrams = min(schedule.config.repair_datagrams, rng.choice((4, CONFIG.repair_datagrams)))
    return replace(
        schedule,
        steps=(*schedule.steps, *generator.large_difference()),
        config=schedule.config.but(repair_datagrams=repair_datagrams),
        calm_line=rng.choice(STEADY_LINES),
    )


def _add_slow_links(schedule: Schedule, generator: StepGenerator) -> Schedule:
    """Put a situation first, where no fault excuses a failure. It is drawn after all other steps."""
    rng, last = generator.rng, schedule.nodes - 1
    if schedule.nodes > MAX_NODES or rng.random() >= SLOW_LINK_FRACTION:
        return schedule
    if rng.random() < 0.5:
        return replace(
            schedule, up=schedule.nodes, steps=(Wait(2.0), *generator.steady_stream(), *schedule.steps)
        )
    steps = (Wait(2.0), *generator.slow_start(last), *schedule.steps)
    return replace(schedule, up=min(schedule.up, last), join_timeout=30.0, steps=steps)


def _add_hosted_members(schedule: Schedule, generator: StepGenerator) -> Schedule:
    """Insert changes of hosted members. They are drawn late, so the other schedules are unchanged."""
    rng, steps = generator.rng, list(schedule.steps)
    if schedule.nodes > MAX_NODES or rng.random() >= HOSTING_FRACTION:
        return schedule
    for _ in range(rng.randint(2, 5)):
        position = 0
        for step in generator.hosting():
            position = rng.randint(position, len(steps))
            steps.insert(position, step)
            position += 1
    if rng.random() < FLOODING_FRACTION:
        position = rng.randrange(len(steps))
        steps[position:position] = generator.member_flood()
    return replace(schedule, steps=tuple(steps))


def _add_busy_processes(schedule: Schedule, generator: StepGenerator) -> Schedule:
    """Turn some pauses into busy processes, and add a long call.

    These are drawn late, so that a seed keeps the other steps that it had in earlier releases.
    """
    rng = generator.rng
    if rng.random() < NO_GRACE_FRACTION:
        return replace(schedule, grace=False)
    steps = [
        replace(step, what="busy")
        if isinstance(step, Fault) and step.what == "pause" and rng.random() < 0.5
        else step
        for step in schedule.steps
    ]
    if rng.random() < 0.4:
        position = rng.randrange(len(steps))
        steps[position:position] = generator.long_call()
    return replace(schedule, steps=tuple(steps), grace=True)


def _add_deployment(schedule: Schedule, generator: StepGenerator) -> Schedule:
    """Insert a burst of replacements. It is drawn late, so the other schedules are unchanged."""
    rng, steps = generator.rng, list(schedule.steps)
    if schedule.nodes > MAX_NODES or rng.random() >= DEPLOYING_FRACTION:
        return schedule
    position = rng.randrange(len(steps))
    steps[position:position] = [step for _ in range(rng.randint(15, 30)) for step in generator.replacement()]
    return replace(schedule, steps=tuple(steps), config=CONFIG.but(repair_datagrams=rng.choice((1, 1, 2))))


def _add_asks(schedule: Schedule, generator: StepGenerator) -> Schedule:
    """Insert calls of `ask`. They are drawn late, and take no time, so the other steps are unchanged."""
    rng, steps = generator.rng, list(schedule.steps)
    if rng.random() < ASKING_FRACTION:
        for _ in range(rng.randint(4, 12) if schedule.nodes <= MAX_NODES else 3):
            steps.insert(rng.randrange(len(steps)), generator.ask())
    steps = [
        replace(step, first=rng.choice((0, 0, 1, 2))) if isinstance(step, Ask) else step for step in steps
    ]
    return replace(schedule, steps=tuple(steps))
