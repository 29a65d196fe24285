"""The everyday situations. A function's name is that of its rows in the baselines."""

from functools import partial

import trio

from gossipgroups import AskFailed, MemberJoinedGroup, MemberLeftGroup
from gossipgroups.testing import Constant, Line
from sims.scorecard.world import GROUP, SHARDS, TOPIC, World


async def start_together(world: World) -> None:
    await world.together(
        world.start, [*world.seeds, *(world.add_host() for _ in range(world.setup.size - 2))], spread=0.2
    )


async def add_one(world: World) -> None:
    await world.start(world.add_host())


async def add_one_with_dead_seed(world: World) -> None:
    await world.start(world.add_host(), seeds=[world.add_host(), world.seeds[0]])


async def add_one_with_three_groups(world: World) -> None:
    """A new node joins three more groups and updates its capabilities, one call after another."""
    began, name = trio.current_time(), world.add_host()
    await world.start(name)
    for group in ("red", "green", "blue"):
        await world.join(name, group)
    await world.update(name)
    world.meter.returns.append(trio.current_time() - began)


async def join_many_groups(world: World) -> None:
    """One node joins 200 groups, which makes the state as large as that of 100 nodes in two groups each."""
    await world.together(partial(world.join, world.seeds[0]), [f"room-{number}" for number in range(200)])


async def add_one_under_updates(world: World) -> None:
    """A node starts while a member publishes its load ten times a second."""

    async def publish() -> None:
        while True:
            await world.nodes[world.seeds[0]].update_capabilities(
                GROUP, world.draw_capabilities(), wait=False
            )
            await trio.sleep(0.1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(publish)
        await world.start(world.add_host(), joins=False)
        nursery.cancel_scope.cancel()


async def add_one_on_thin_link(world: World) -> None:
    """A node starts behind 1 Mbit/s, with a queue that holds two seconds."""
    name = world.add_host()
    world.network.ingress[name] = world.network.egress[name] = Line(bandwidth=125_000, queue=256_000)
    await world.start(name)


async def congest_one(world: World) -> None:
    """For 20 s, an upload delays all that one node sends by 2 s."""
    (name,) = world.pick()
    world.network.egress[name] = Line(latency=Constant(2.0))
    await trio.sleep(20)
    del world.network.egress[name]
    await trio.sleep(5)


async def join_beside_load_reports(world: World) -> None:
    """Every member reports its load eight times a second, while one of them leaves and joins again."""

    async def report(name: str) -> None:
        while True:
            await world.nodes[name].update_capabilities(GROUP, world.random.random(), wait=False)
            await trio.sleep(0.125)

    (name,) = world.pick()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.together, report, sorted(world.nodes.keys() - {name}), 0.125)
        await trio.sleep(1)
        await world.leave(name, GROUP)
        await world.join(name, GROUP)
        nursery.cancel_scope.cancel()


async def join_and_leave(world: World) -> None:
    (name,) = world.pick()
    await world.join(name, "spare")
    await trio.sleep(0.5)
    await world.leave(name, "spare")


async def all_update(world: World) -> None:
    await world.together(world.update, sorted(world.nodes), spread=0.5)


async def host_many(world: World) -> None:
    """Every node hosts 50 members at once."""
    await world.together(world.host_member, 50 * sorted(world.nodes))


async def host_steadily(world: World) -> None:
    """Hosted members join at 400 a second, which is faster than single rounds can follow."""
    await world.together(world.host_member, world.random.choices(sorted(world.nodes), k=800), spread=2)


async def kill_beside_flood(world: World) -> None:
    """A process is killed just after another has added 1,000 members."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.together, world.host_member, 1000 * world.seeds[:1])
        await trio.sleep(0.01)
        await kill_one(world)


async def short_lived(world: World) -> None:
    """Like a command or a cron job: open, join, ask the members and stop."""
    began, name = trio.current_time(), world.add_host()
    await world.start(name)
    replies = await world.nodes[name].ask(GROUP, TOPIC)
    world.meter.errors += [
        f"{member} did not answer" for member in world.members[GROUP] - set(replies.values)
    ]
    await world.stop(name)
    world.meter.returns.append(trio.current_time() - began)


async def stop_one(world: World) -> None:
    await world.stop(*world.pick())


async def kill_one(world: World) -> None:
    world.kill(*world.pick())


async def lose_one(world: World) -> None:
    world.kill(*world.pick(), silent=True)


async def add_beside_lost(world: World) -> None:
    """A machine is lost, and its replacement starts before the loss is detected."""
    world.kill(*world.pick(), silent=True)
    await trio.sleep(0.1)
    await world.start(world.add_host())


async def merge_running_node(world: World) -> None:
    """A node that has run alone reaches its seeds. Callbacks count from its first contact."""
    name = world.add_host()
    world.network.partition({name})
    await world.start(name, start_alone=True, join_timeout=0.5)
    world.meter.requested.clear()
    world.network.heal()
    with trio.move_on_after(5 * world.setup.config.probe_period):
        async with world.nodes[name].events() as events:
            await anext(aiter(events))
    world.meter.requested = {(MemberJoinedGroup, GROUP, other): trio.current_time() for other in world.nodes}


async def rolling_restart(world: World) -> None:
    """Restart up to six nodes at their addresses, each as soon as the last is back. A seed is among them."""
    for name in [world.seeds[1], *world.pick(min(5, len(world.nodes) - 2))]:
        await world.stop(name)
        await world.start(name)


async def requests_during_restart(world: World) -> None:
    """A member asks the owners of random shards, 50 times a second. `return` counts only these requests."""
    durations = []

    async def request(shard: int) -> None:
        began = trio.current_time()
        try:
            await world.nodes[world.seeds[0]].ask_owner(GROUP, TOPIC, shard=shard)
        except AskFailed as error:
            world.meter.errors.append(str(error))
        durations.append(trio.current_time() - began)

    async def send() -> None:
        while True:
            requests.start_soon(request, world.random.randrange(SHARDS))
            await trio.sleep(0.02)

    async with trio.open_nursery() as requests, trio.open_nursery() as sender:
        sender.start_soon(send)
        await rolling_restart(world)
        await trio.sleep(2)  # shards still move after the last start
        sender.cancel_scope.cancel()
    world.meter.returns = durations


async def replace_a_quarter(world: World) -> None:
    """Like a rollout in Kubernetes: a quarter of the nodes is replaced at once, at new addresses."""

    async def replace(name: str) -> None:
        await world.start(world.add_host())
        await world.stop(name)

    await world.together(replace, world.pick(len(world.nodes) // 4), spread=0.5)


async def partition_and_heal(world: World) -> None:
    """A third of the nodes is cut off. Callbacks count from the cut, and then from the healing."""
    world.down.update(world.nodes)
    world.meter.requested = {(MemberLeftGroup, GROUP, name): trio.current_time() for name in world.nodes}
    world.network.partition(world.pick(len(world.nodes) // 3))
    await trio.sleep(12 * world.setup.config.probe_period)
    world.meter.requested |= {(MemberJoinedGroup, GROUP, name): trio.current_time() for name in world.nodes}
    world.network.heal()
    await trio.sleep(5 * world.setup.config.probe_period)


async def stop_together(world: World) -> None:
    await world.together(world.stop, sorted(world.nodes), spread=0.2)
