"""Translates a scenario to the JSON schedule that `python -m sims.replay` checks against all invariants."""

import json
from collections.abc import Iterator
from dataclasses import asdict
from typing import Any

from gossipgroups.cli.simulate.scenario import GROUP, SUSPENDED, Change, Outage, Scenario, sides_of
from gossipgroups.config import Config
from gossipgroups.testing.latency import Uniform

FAULTS = {"kill": "crash", "power_off": "crash silent", "stop": "stop", "pause": "pause", "busy": "busy"}
"""The schedule fault that starts each kind of outage."""
MAX_WAIT = 3600.0
"""The longest wait that the format allows."""
Step = dict[str, Any]


def schedule_json(scenario: Scenario, seed: int) -> str:
    """Return the scenario's cluster and faults, one step per line. A schedule has no jobs or programs."""
    default = asdict(Config())
    config = {name: value for name, value in asdict(scenario.config).items() if value != default[name]}
    head = {"seed": seed, "nodes": scenario.slots, "up": 0, "groups": [GROUP]}
    head |= {"connections": True, "config": config, "grace": True}
    lines = ",\n".join("    " + json.dumps(step) for step in _steps(scenario))
    return f'{{\n  {json.dumps(head)[1:-1]},\n  "steps": [\n{lines}\n  ]\n}}\n'


def _steps(scenario: Scenario) -> Iterator[Step]:
    def line(latency: Uniform, loss: float = scenario.loss) -> dict[str, Any]:
        return {"latency": {"kind": "uniform", **asdict(latency)}, "loss": loss}

    yield {"do": "weather", "line": line(scenario.zone_latency)}
    if scenario.latency != scenario.zone_latency:
        for zone in range(len(scenario.zones)):
            yield {"do": "within", "slots": list(scenario.zone_slots(zone)), "line": line(scenario.latency)}
    now: float = -scenario.warm_up
    cuts: list[frozenset[int]] = []
    lossy: list[Outage] = []
    for change in scenario.changes():
        yield from _wait(change.time - now)
        now = change.time
        if change.outage.kind == "cut":
            (cuts.append if change.is_start else cuts.remove)(change.outage.slots)
            yield {"do": "partition", "sides": sides_of(cuts)} if cuts else {"do": "heal"}
        elif change.outage.kind == "lossy":
            (lossy.append if change.is_start else lossy.remove)(change.outage)
            for slots, latency, loss in scenario.links(lossy):
                yield {"do": "within", "slots": slots, "line": line(latency, loss)}
        else:
            yield from (_process_step(scenario, change, slot) for slot in sorted(change.outage.slots))
    yield from _wait(scenario.duration - now)


def _wait(seconds: float) -> Iterator[Step]:
    while seconds > 0:
        yield {"do": "wait", "seconds": min(seconds, MAX_WAIT)}
        seconds -= MAX_WAIT


def _process_step(scenario: Scenario, change: Change, slot: int) -> Step:
    if change.is_start:
        return {"do": "fault", "what": FAULTS[change.outage.kind], "place": slot}
    if change.outage.kind in SUSPENDED:
        return {"do": "fault", "what": "resume", "place": slot}
    return {"do": "launch", "place": slot, "group": GROUP, "seeds": list(range(scenario.seed_nodes))}
