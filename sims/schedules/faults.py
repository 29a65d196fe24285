"""Process and clock faults, and their recoveries.

A fault applies to the slot that its step names, or else to the next slot where it is applicable. Some faults
take an amount, such as the size of a clock jump.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from sims.schedules.insiders import flood, load, put_clock_ahead, start_clone, start_other_version

if TYPE_CHECKING:
    from sims.schedules.world import Seeds, World


@dataclass(frozen=True, slots=True)
class Amount:
    """The unit of a fault's amount, and its bounds."""

    unit: str
    least: float
    most: float
    usual: tuple[float, ...]
    """The amounts that random schedules use."""


@dataclass(frozen=True, slots=True)
class Kind:
    """A fault type. `weight` is its relative frequency in random schedules."""

    weight: int
    is_applicable: Callable[[World, int], bool]
    act: Callable[[World, int, float], Any]
    amount: Amount | None = None


def _up(world: World, slot: int) -> bool:
    return world.is_up(slot)


def _can_act(world: World, slot: int) -> bool:
    return world.can_act(slot)


def _free(world: World, slot: int) -> bool:
    return world.is_free(slot)


def _running(world: World, slot: int) -> bool:
    return not world.is_free(slot)


def _small_buffer(world: World, slot: int, amount: float) -> None:
    process = world.at(slot)
    world.simulation.did("small buffer", process, f"{amount:g}")
    # Keep the datagrams that are already buffered.
    process.buffer_bytes = max(int(amount), process.inbox_bytes)


def _start_alone(name: str, seeds: Seeds) -> Kind:
    """Return a fault that starts a process without usable seeds until `World.calm`."""

    def start(world: World, slot: int, _: float) -> None:
        world.simulation.tally[name] += 1
        world.start(slot, seeds=seeds)

    return Kind(1, _free, start)


FAULTS: dict[str, Kind] = {
    "crash": Kind(1, _up, lambda world, slot, _: world.simulation.crash(world.at(slot))),
    "crash silent": Kind(1, _up, lambda world, slot, _: world.simulation.crash(world.at(slot), silent=True)),
    "stop": Kind(1, _can_act, lambda world, slot, _: world.simulation.stop(world.at(slot))),
    "start": Kind(3, _free, lambda world, slot, _: world.start(slot)),
    "start elsewhere": Kind(1, _free, lambda world, slot, _: world.start(slot, elsewhere=True)),
    "start alone": _start_alone("start alone", "none"),
    "start with stale seeds": _start_alone("start with stale seeds", "stale"),
    "start as own seed": _start_alone("start as own seed", "own"),
    "move": Kind(1, _can_act, lambda world, slot, _: world.move(slot)),
    "new lease": Kind(1, _can_act, lambda world, slot, _: world.renew_lease(slot)),
    "translate": Kind(
        1,
        lambda world, slot: not world.simulation.translation.includes(world.host(slot)),
        lambda world, slot, _: world.simulation.translate(world.host(slot)),
    ),
    "forget ports": Kind(
        1,
        lambda world, slot: bool(world.simulation.translation),
        lambda world, slot, _: world.simulation.forget_ports(),
    ),
    "pause": Kind(1, _can_act, lambda world, slot, _: world.simulation.pause(world.at(slot))),
    "busy": Kind(1, _can_act, lambda world, slot, _: world.simulation.pause(world.at(slot), busy=True)),
    "resume": Kind(
        1,
        lambda world, slot: world.is_paused(slot),
        lambda world, slot, _: world.simulation.resume(world.at(slot)),
    ),
    "block": Kind(1, _up, lambda world, slot, _: world.simulation.block(world.at(slot))),
    "unblock": Kind(
        1,
        lambda world, slot: _running(world, slot) and world.at(slot).blocked,
        lambda world, slot, _: world.simulation.unblock(world.at(slot)),
    ),
    "reject": Kind(1, _up, lambda world, slot, _: world.reject(slot)),
    "block TCP": Kind(1, _up, lambda world, slot, _: world.block_tcp(slot)),
    "refuse TCP": Kind(1, _up, lambda world, slot, _: world.refuse_tcp(slot)),
    "reset TCP": Kind(1, _up, lambda world, slot, _: world.reset_tcp()),
    "small buffer": Kind(1, _up, _small_buffer, Amount("bytes", 1024, 4 * 2**20, (2048, 8192))),
    "slow": Kind(
        1,
        _up,
        lambda world, slot, share: world.simulation.slow(world.at(slot), share),
        Amount("fraction of a core", 0.001, 1.0, (0.005, 0.02, 0.1)),
    ),
    "skew": Kind(
        1,
        _running,
        lambda world, slot, rate: world.simulation.skew(world.at(slot), rate),
        Amount("rate", 0.25, 4.0, (0.5, 0.95, 0.99, 1.01, 1.05, 2.0)),
    ),
    "jump": Kind(
        1,
        _running,
        lambda world, slot, seconds: world.jump(slot, seconds),
        Amount("seconds", -30.0, 86_400.0, (-3.0, -0.5, -0.05, 0.5, 5.0, 60.0, 3600.0)),
    ),
    "twin": Kind(
        1,
        lambda world, slot: world.can_act(slot) and not world.has_clone(slot),
        lambda world, slot, _: start_clone(world, slot),
    ),
    "other version": Kind(1, _up, lambda world, slot, _: start_other_version(world)),
    "clock ahead": Kind(
        1,
        _can_act,
        put_clock_ahead,
        # The last amount is just below the point where the probe clock wraps around.
        Amount("periods", 1.0, 2.0**40 - 1, (100.0, 1e6, 2.0**40 - 20)),
    ),
    "flood": Kind(1, _can_act, flood, Amount("updates per second", 1.0, 1000.0, (20.0, 100.0))),
    "load": Kind(2, _can_act, load, Amount("updates per second", 1.0, 100.0, (2.0, 5.0, 20.0))),
}
"""All faults, by their name in saved schedules."""
