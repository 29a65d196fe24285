"""Draws what is special about the machines of a case. Each dimension is independent of the others.

A dimension is left out only where the manual says that it ends the case's promise of progress.
"""

from dataclasses import replace
from random import Random
from typing import Any

from sims.jobs.network.cases import Machine, NetworkCase, Resolve, Stall, Start, Unplug

CLEANUP_MARGIN = 0.05
"""Seconds by which the slowest cleanup is shorter than the guarantee allows."""


def draw_machines(rng: Random, case: NetworkCase) -> NetworkCase:
    """Return the case with special machines, and with cleanups that often take all the time that they may."""
    traits: dict[str, dict[str, Any]] = {host: {} for host in case.machines}

    def some_hosts(share_of_cases: float, at_least: int = 1) -> list[str]:
        if rng.random() >= share_of_cases:
            return []
        return rng.sample(case.machines, rng.randint(at_least, len(case.machines)))

    if case.naming == "aliases":
        for number, host in enumerate(some_hosts(0.15), 2):
            traits[host]["nat"] = number
        if case.promise in ("", "exits", "stalls"):  # the other promises count one vote for each machine
            for host in some_hosts(0.2, at_least=2)[:3]:
                traits[host]["nat"] = 1
    if case.promise not in ("exits", "stalls"):  # only TCP shows an exit, or that a process is busy
        policy = rng.choice(["dropped", "refused"])
        for host in some_hosts(0.25):
            traits[host]["tcp"] = policy
    for host in some_hosts(0.15):
        traits[host]["drain_timeout"] = rng.choice([2.0, 20.0, 40.0])
    if case.preset == "lan" and case.promise != "replacement":  # whose rate is in probe periods
        for host in some_hosts(0.12):
            traits[host]["preset"] = "wan"
    for host in some_hosts(0.2)[: len(case.machines) - 1]:
        traits[host]["is_old"] = host not in _hosts_with_new_faults(case)
    special = tuple(Machine(host, **traits[host]) for host in case.machines)
    return _draw_cleanups(rng, _draw_ports(rng, replace(case, special=special)))


def _hosts_with_new_faults(case: NetworkCase) -> set[str]:
    """Return the hosts whose faults the previous release is known to mishandle."""
    # until 0.13.0
    askers = (step.askers for step in case.steps if isinstance(step, Resolve) and step.error)
    return set("".join(askers)) | {step.host for step in case.steps if isinstance(step, Unplug)}


def _draw_ports(rng: Random, case: NetworkCase) -> NetworkCase:
    """Take fixed ports away, alike on all hosts or in a mix."""
    moves_seed = any(isinstance(step, Start) and step.replaces for step in case.steps)
    if moves_seed and any(machine.nat for machine in case.special):
        return case  # a name keeps its port when it moves, and a forwarded port has no door
    kinds = rng.choice([["all"], ["seed"], ["none"], ["none"], ["none"], *[["all", "seed", "none"]] * 2])
    special = (one if one.nat else replace(one, fixed_ports=rng.choice(kinds)) for one in case.special)
    return replace(case, special=tuple(special))


def _draw_cleanups(rng: Random, case: NetworkCase) -> NetworkCase:
    wanted = rng.choice([0.0, 0.5, float("inf"), float("inf")])
    cleanups = {host: min(wanted, _longest_cleanup(case, host)) for host in case.machines}
    longest = max(cleanups.values())
    machines = (
        replace(machine, cleanup=cleanups[machine.host]) if cleanups[machine.host] < longest else machine
        for machine in case.special
    )
    special = tuple(machine for machine in machines if machine != Machine(machine.host))
    return replace(case, cleanup=longest, special=special)


def _longest_cleanup(case: NetworkCase, host: str) -> float:
    """One stall can delay the cancellation, and another one the end of the cleanup."""
    holds = [step.hold for step in case.steps if isinstance(step, Stall) and step.host == host]
    allowed = case.config_of(host).drain_timeout - 2 * max(holds, default=0) - CLEANUP_MARGIN
    return max(0.0, round(allowed, 2))
