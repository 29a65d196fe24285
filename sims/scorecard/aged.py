"""Situations for a cluster with a past. A function's name is that of its rows."""

import trio

from gossipgroups import MemberJoinedGroup
from sims.scorecard.world import DELETED_GROUP, GROUP, World

IDLE_TIME = 5.0
MERGE_LIMIT = 60.0


async def stay_idle(world: World) -> None:
    await trio.sleep(IDLE_TIME)


async def retire_seeds(world: World) -> None:
    """Both seeds stop permanently. Only the nodes that start later are told of the new ones."""
    await world.together(world.stop, world.seeds)
    world.seeds = sorted(world.nodes)[:2]


async def heal_halves(world: World) -> None:
    """Two halves have dropped each other, and can meet again. Callbacks count from the healing."""
    side = world.pick(len(world.nodes) // 2)
    world.down.update(world.nodes)
    world.network.partition(side)
    await world.wait_until_dropped(side)
    await world.wait_until_dropped(world.nodes.keys() - side)
    world.meter.requested = {(MemberJoinedGroup, GROUP, name): trio.current_time() for name in world.nodes}
    world.network.heal()
    with trio.move_on_after(MERGE_LIMIT):
        while any(set(node.get_members(GROUP)) != world.members[GROUP] for node in world.nodes.values()):
            await trio.sleep(world.setup.config.probe_period / 4)


async def recreate_group(world: World) -> None:
    """The oldest node creates and joins a group whose deletion it has forgotten, unlike one of its peers."""
    await world.join(min(world.nodes), DELETED_GROUP)
