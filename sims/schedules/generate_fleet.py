"""Generates a random schedule for a `FleetWorld`: rollouts, long absences and busy groups."""

import random
from dataclasses import dataclass

from gossipgroups.testing.latency import LogNormal
from gossipgroups.testing.medium import Line
from sims.ageing.past import draw_past
from sims.schedules.fleet import MAX_LOSS
from sims.schedules.generate import ENCRYPTED_FRACTION, Steps
from sims.schedules.schedule import MIN_FORGET_AFTER, Schedule
from sims.schedules.steps import (
    CHURNS,
    ENDINGS,
    Churn,
    Fault,
    Heal,
    Operate,
    Partition,
    Replace,
    Suspend,
    Wait,
    Weather,
)
from sims.schedules.world import CONFIG

GROUP = "red"
MIN_NODES, MAX_NODES = 3, 8
DNS_LAGS = (0.0, 0.0, 5.0, 30.0)
ABSENCES = (2.0, 20.0, 30.0)
"""Seconds for which a node stays away after the last replacement."""
BUSY_FRACTION = 0.3
"""The fraction of schedules in which the kernel of a paused process still accepts connections."""
WEATHERS = (Line(), Line(), Line(latency=LogNormal(0.005, 0.5), loss=MAX_LOSS / 2))


@dataclass
class FleetGenerator:
    """Generates the episodes of a fleet's life."""

    rng: random.Random
    nodes: int

    def rollout(self, but: tuple[int, ...] = ()) -> Steps:
        """Replace all other nodes in random order, sometimes faster than the name server can follow."""
        slots = [slot for slot in self.rng.sample(range(self.nodes), self.nodes) if slot not in but]
        endings = self.rng.choice((ENDINGS[:1], ENDINGS))
        pause = Wait(self.rng.choice((0.0, 0.2, 1.0, 2.0)))
        return tuple(
            step for slot in slots for step in (Replace(slot, GROUP, self.rng.choice(endings)), pause)
        )

    def settled_rollout(self) -> Steps:
        return (*self.rollout(), Wait(self.rng.choice((1.0, 25.0))))

    def absence(self) -> Steps:
        """Keep one or two nodes away for whole generations. The last thing that they see may be a start."""
        rng = self.rng
        away = tuple(rng.sample(range(self.nodes), rng.choice((1, 1, 2))))
        other = rng.choice([slot for slot in range(self.nodes) if slot not in away])
        leave: Steps
        come_back: Steps
        match rng.choice(("pause", "suspend", "offline")):
            case "offline":
                leave, come_back = (Partition(tuple((slot,) for slot in away)),), (Heal(),)
            case how:
                leave = tuple(Suspend(slot) if how == "suspend" else Fault(how, slot) for slot in away)
                come_back = tuple(Fault("resume", slot) for slot in away)
        start = (Replace(other, GROUP), Wait(rng.choice((0.002, 0.005, 0.05, 1.0))))
        generations = (step for _ in range(rng.choice((1, 1, 2))) for step in self.rollout(away))
        return (
            *(start if rng.random() < 0.7 else ()),
            *leave,
            *generations,
            Wait(rng.choice(ABSENCES)),
            *come_back,
            Wait(rng.choice((0.0, 0.5, 3.0))),
            # A node that starts now may join through one that has just come back.
            *(start if rng.random() < 0.5 else ()),
            Wait(rng.choice((2.0, 10.0))),
        )

    def churn(self) -> Steps:
        rng = self.rng
        churn = Churn(rng.choice(CHURNS), rng.randrange(self.nodes), rng.choice((8.0, 20.0)), 4.0)
        return (Weather(), Wait(2.0), churn)


def draw_fleet(seed: int) -> Schedule:
    """Generate the fleet schedule for a seed."""
    rng = random.Random(f"fleet {seed}")
    nodes = rng.randint(MIN_NODES, MAX_NODES)
    generator = FleetGenerator(rng, nodes)
    episodes = rng.choices((generator.settled_rollout, generator.absence, generator.churn), (2, 4, 1), k=2)
    joins = (Operate("join or create", slot, GROUP) for slot in range(nodes))
    steps = (step for episode in episodes for step in (Weather(rng.choice(WEATHERS)), *episode()))
    if random.Random(f"busy {seed}").random() < BUSY_FRACTION:
        steps = (
            Fault("busy", step.place) if isinstance(step, Fault) and step.what == "pause" else step
            for step in steps
        )
    return Schedule(
        seed,
        nodes,
        up=nodes,
        head_start=rng.choice((0.5, 5.0)),
        together=rng.choice((8, 1)),
        groups=(GROUP,),
        sealed=rng.random() < ENCRYPTED_FRACTION,
        forget_after=rng.choice((MIN_FORGET_AFTER, MIN_FORGET_AFTER, CONFIG.forget_after)),
        threads=rng.random() < 0.5,
        connections=rng.random() < 0.7,
        grace=True,
        seeds=rng.choice((1, 2, 2, nodes)),
        dns_lag=rng.choice(DNS_LAGS),
        steps=(*joins, *steps),
        past=draw_past(seed, nodes, CONFIG, may_query=True),
    )
