"""The faults of the grid. Each hits the owner of the single job first."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

import trio

from sims.overlaps.fleet import Fleet

OUTAGE = 60.0
RECOVERY = 35.0


def one(workers: int) -> int:
    return 1


def under_half(workers: int) -> int:
    return (workers - 1) // 2


def half(workers: int) -> int:
    return 0 if workers % 2 else workers // 2


def most(workers: int) -> int:
    return workers // 2 + 1 if workers > 2 else 0


def all_but_one(workers: int) -> int:
    return workers - 1


class Fault(NamedTuple):
    """`size` returns how many of the workers are hit, or 0 if none can be. `apply` takes their hosts."""

    size: Callable[[int], int]
    apply: Callable[[Fleet, list[str]], Awaitable[None]]


async def cut_off(seconds: float, fleet: Fleet, hosts: list[str]) -> None:
    await fleet.cut_off(hosts, seconds)


async def power_off(fleet: Fleet, hosts: list[str]) -> None:
    fleet.power_off(*hosts)
    await trio.sleep(OUTAGE)


async def reboot(fleet: Fleet, hosts: list[str]) -> None:
    await power_off(fleet, hosts)
    for host in hosts:
        fleet.start(host)


async def replace(fleet: Fleet, hosts: list[str]) -> None:
    await power_off(fleet, hosts)
    for number, host in enumerate(hosts):
        if host in fleet.seeds:  # a seed's name follows its replacement
            fleet.network.name(host, fleet.network.address(f"new{number}"))
        fleet.start(host, f"new{number}")


async def pause(seconds: float, is_busy: bool, fleet: Fleet, hosts: list[str]) -> None:
    await fleet.pause(hosts[0], seconds, is_busy=is_busy)


async def kill(fleet: Fleet, hosts: list[str]) -> None:
    fleet.kill(*hosts)


async def stop(fleet: Fleet, hosts: list[str]) -> None:
    await fleet.stop(*hosts)


async def restart_in_turn(fleet: Fleet, hosts: list[str]) -> None:
    for host in hosts:
        await fleet.stop(host)
        await trio.sleep(1)
        fleet.start(host)
        await trio.sleep(5)


FAULTS = {
    **{f"one is cut off for {n} s": Fault(one, partial(cut_off, n)) for n in (1, 3, 8, 30, 120)},
    "under half are cut off for 60 s": Fault(under_half, partial(cut_off, OUTAGE)),
    "half are cut off for 60 s": Fault(half, partial(cut_off, OUTAGE)),
    "one loses power": Fault(one, power_off),
    "half lose power": Fault(half, power_off),
    "most lose power": Fault(most, power_off),
    "most lose power for 60 s": Fault(most, reboot),
    "most are replaced after 60 s": Fault(most, replace),
    **{f"a machine is paused for {n} s": Fault(one, partial(pause, n, False)) for n in (8, 30)},
    **{f"a process is paused for {n} s": Fault(one, partial(pause, n, True)) for n in (30, 90)},
    "one is killed": Fault(one, kill),
    "all but one are killed": Fault(all_but_one, kill),
    "all but one stop": Fault(all_but_one, stop),
    "all restart in turn": Fault(lambda workers: workers, restart_in_turn),
}
