"""Situations in which one fault follows another, or grows. A function's name is that of its rows.

They show what a node wrongly learns from a fault. Only the last fault of each is timed.
"""

from collections.abc import Collection

import trio

from gossipgroups import MemberLeftGroup
from gossipgroups.testing import Constant, Line
from sims.scorecard.world import GROUP, World

BLIP = 3
"""Probe periods for which a blip lasts. That is long enough for an eviction."""
RECOVERY = 8
"""Probe periods between two faults."""


async def lose_after_blip(world: World) -> None:
    """A machine is cut off briefly, and is lost soon after its return."""
    (name,) = world.pick()
    await _blip(world, [name])
    await _lose(world, name)


async def partition_twice(world: World) -> None:
    """A third of the nodes is cut off briefly, and then again until each side has dropped the other."""
    side = world.pick(len(world.nodes) // 3)
    await _blip(world, side)
    world.meter.requested = {(MemberLeftGroup, GROUP, name): trio.current_time() for name in world.nodes}
    world.network.partition(side)
    await world.wait_until_dropped(side)
    await world.wait_until_dropped(world.nodes.keys() - side)
    world.meter.requested.clear()
    world.network.heal()
    await trio.sleep(RECOVERY * world.setup.config.probe_period)


async def delay_grows(world: World) -> None:
    """For 10 s, an upload fills one node's queue. Its delay starts at 0.45 s, and grows to 2 s in 1.6 s."""
    (name,) = world.pick()
    for step in range(100):
        world.network.egress[name] = Line(latency=Constant(min(2.0, 0.45 + step / 10)))
        await trio.sleep(0.1)
    del world.network.egress[name]
    await trio.sleep(4)


async def lose_after_congestion(world: World) -> None:
    """For 6 s, an upload delays all that a machine sends by 2 s. The machine is lost soon afterwards."""
    (name,) = world.pick()
    world.network.egress[name] = Line(latency=Constant(2.0))
    await trio.sleep(6)
    del world.network.egress[name]
    await trio.sleep(RECOVERY * world.setup.config.probe_period)
    await _lose(world, name)


async def _blip(world: World, side: Collection[str]) -> None:
    period = world.setup.config.probe_period
    world.down.update(world.nodes)
    world.network.partition(side)
    await trio.sleep(BLIP * period)
    world.network.heal()
    await trio.sleep(RECOVERY * period)


async def _lose(world: World, name: str) -> None:
    world.kill(name, silent=True)
    await world.wait_until_dropped([name])
