"""Builds a `Scenario` from the keys of a TOML file. Flags are translated to the same keys."""

import re
import tomllib
from collections.abc import Mapping
from math import ceil, inf
from pathlib import Path
from typing import Any

from gossipgroups.cli.simulate import values
from gossipgroups.cli.simulate.faults import MAX_NODES, OUTAGES, RESERVED, Fault, Resolver
from gossipgroups.cli.simulate.reading import read_text
from gossipgroups.cli.simulate.scenario import GROUP, Outage, Phase, Scenario, settling_time
from gossipgroups.config import PRESETS
from gossipgroups.errors import InvalidValue
from gossipgroups.jobs.rules.job import MAX_MAJORITY_SHARDS, MAX_SHARDS, MAX_VOTERS, Job, Majority
from gossipgroups.settings.parsing import apply_overrides, parse_preset, quoted

KEYS = ("nodes", "zones", "seed_nodes", "latency", "zone_latency", "loss", "preset", "duration")
WORKLOAD_KEYS = ("shards", "majority", "min_members")
"""These and `KEYS` are the top-level keys that are also flags."""
DEFAULT_NODES, DEFAULT_SEED_NODES, DEFAULT_LATENCY = 16, 3, "0.2ms-2ms"
MAX_ZONES, MAX_ZONE_NAME, MAX_FAULTS, MAX_FILE_BYTES = 32, 32, 100, 1_000_000
MAX_NODE_SECONDS = 2_000_000
"""Limit on nodes × simulated seconds. A `probe_period` below one second lowers it in proportion."""


def read(path: Path) -> dict[str, Any]:
    """Read a scenario file and check its structure. Raises `InvalidValue`."""
    text = read_text(path, MAX_FILE_BYTES)
    try:
        document = tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        raise InvalidValue(f"invalid TOML: {error}{_hint(text, str(error))}") from None
    if not document:
        raise InvalidValue("the file has no settings; see docs/simulation.md for an example")
    for key in ("program", "backend"):
        if key in document:
            raise InvalidValue(f"a scenario file never names code to run; remove {key!r}, and pass --{key}")
    values.check_keys(document, (*KEYS, *WORKLOAD_KEYS, "config", "fault"))
    if not isinstance(document.get("config", {}), dict):
        raise InvalidValue("'config' must be a table; write [config], then one field per line")
    faults = document.get("fault", [])
    if not isinstance(faults, list) or not all(isinstance(fault, dict) for fault in faults):
        raise InvalidValue("'fault' must be a list of tables; write [[fault]] above each fault")
    return document


def _hint(text: str, error: str) -> str:
    if text.lstrip().startswith("{"):
        return "; replay JSON schedules with python -m sims.replay"
    position = re.search(r"line (\d+)", error)
    line = text.split("\n")[int(position[1]) - 1] if position else text.rstrip().rpartition("\n")[2]
    if "\xa0" in line:
        return "; replace the no-break space with a plain space"
    unquoted = re.match(r"\s*(\w+)\s*=\s*(\w[\w.% -]*?)\s*(#|$)", line)
    if unquoted and not error.startswith("Cannot"):
        return f'; put the value in quotes: {unquoted[1]} = "{unquoted[2]}"'
    return ""


def build(document: Mapping[str, Any]) -> Scenario:
    """Validate a scenario. Raises `InvalidValue`."""
    nodes = values.count(document.get("nodes", DEFAULT_NODES), "nodes", MAX_NODES)
    zones = _zones(document.get("zones", 1), nodes)
    preset = parse_preset(document.get("preset", "lan"))
    overrides = document.get("config", {})
    config = apply_overrides(PRESETS[preset](), overrides)
    latency = document.get("latency", DEFAULT_LATENCY)
    if "zone_latency" in document and len(zones) == 1:
        raise InvalidValue("zone_latency has no effect with one zone; set zones too")
    faults = _faults(document.get("fault", []))
    slots = nodes + sum(fault.added for fault in faults)
    if slots > MAX_NODES:
        raise InvalidValue(f"the limit is {MAX_NODES:,} nodes including added ones, got {slots:,}")
    job = _job(document, slots)
    settle = settling_time(config, job)
    phases = Resolver(nodes, slots, zones).resolve(faults, ceil(max(10, 10 * config.probe_period)), settle)
    duration = _duration(document.get("duration"), phases, settle)
    longest = MAX_NODE_SECONDS * min(1.0, config.probe_period) / slots
    if settle + duration > longest:
        raise InvalidValue(
            f"cannot simulate {settle + duration:,.0f} s, including the warm-up: the limit for {slots:,} "
            f"nodes with this probe_period is {longest:,.0f} s; shorten the scenario or use fewer nodes"
        )
    if not phases or phases[0].start > 0:
        phases.insert(0, Phase("steady state", 0.0))
    start_up = Phase("start-up", -settle, (Outage("absent", frozenset(range(nodes)), -inf, -settle),))
    return Scenario(
        nodes=nodes,
        slots=slots,
        zones=zones,
        seed_nodes=values.count(
            document.get("seed_nodes", min(nodes, DEFAULT_SEED_NODES)), "seed_nodes", nodes
        ),
        latency=values.latency(latency, "latency"),
        zone_latency=values.latency(document.get("zone_latency", latency), "zone_latency"),
        loss=values.fraction(document.get("loss", 0), "loss"),
        preset=preset,
        config=config,
        phases=(start_up, *phases),
        duration=duration,
        job=job,
        stated=frozenset(overrides).union(document.keys() & {"preset"}),
    )


def _job(document: Mapping[str, Any], slots: int) -> Job | None:
    has_majority = document.get("majority", False)
    if not isinstance(has_majority, bool):
        raise InvalidValue(f"majority must be true or false, without quotes, got {quoted(has_majority)}")
    if "shards" not in document:
        if has_majority or "min_members" in document:
            raise InvalidValue(
                f"{'majority' if has_majority else 'min_members'} needs shards; add --shards N"
            )
        return None
    if has_majority and slots > MAX_VOTERS:
        raise InvalidValue(f"a majority is limited to {MAX_VOTERS} nodes including added ones, got {slots:,}")
    what, limit = ("with a majority, shards", MAX_MAJORITY_SHARDS) if has_majority else ("shards", MAX_SHARDS)
    return Job(
        GROUP,
        b"",
        values.count(document["shards"], what, limit),
        Majority(of=slots) if has_majority else None,
        values.count(document.get("min_members", 1), "min_members", slots),
    )


def _zones(value: object, nodes: int) -> tuple[str, ...]:
    names = values.words(value, "zones")
    limit = min(nodes, MAX_ZONES)
    if len(names) == 1 and re.fullmatch(r"-?[0-9]+", names[0]):
        return tuple(f"zone{index + 1}" for index in range(values.count(names[0], "zones", limit)))
    values.count(len(names), "the number of zones", limit)
    for name in names:
        if RESERVED.fullmatch(name) or set(name) & set(",:@") or not name.isprintable():
            raise InvalidValue(
                f"cannot name a zone {quoted(name)}: avoid numbers, 'all', node names, control characters, "
                "commas, colons and @"
            )
        if len(name) > MAX_ZONE_NAME:
            raise InvalidValue(f"zone names have at most {MAX_ZONE_NAME} characters, got {quoted(name)}")
    if len({name.lower() for name in names}) < len(names):
        raise InvalidValue(f"zone names must differ, got {quoted(value)}")
    return tuple(names)


def _faults(tables: list[dict[str, object]]) -> list[Fault]:
    if len(tables) > MAX_FAULTS:
        raise InvalidValue(f"the limit is {MAX_FAULTS} faults, got {len(tables):,}")
    faults = []
    for number, table in enumerate(tables, 1):
        try:
            faults.append(Fault.parse(table))
        except InvalidValue as error:
            # TOML puts a key in the table above it, which surprises people who append a setting.
            known = Fault.known_keys(table)
            misplaced = [key for key in table if key in (*KEYS, *WORKLOAD_KEYS) and key not in known]
            has_kind = not OUTAGES.keys().isdisjoint(table)  # otherwise `nodes` or `loss` is the fault's own
            hint = ""
            if misplaced and has_kind:
                hint = f". To set the scenario's {misplaced[0]}, move it to the top of the file"
            raise InvalidValue(f"fault {number}: {error}{hint}") from None
    return faults


def _duration(value: object, faults: list[Phase], settle: int) -> float:
    last = max((phase.end for phase in faults), default=0.0)
    if value is None:
        return last + settle if faults else max(60.0, settle)
    duration = values.seconds(value, "duration")
    if duration <= last:
        raise InvalidValue(f"duration must be above {last:g} s to include all faults, got {quoted(value)}")
    return duration
