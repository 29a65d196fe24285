"""Plays a past with whole coordinators. The scorecard also imports this with release 0.7.0."""

from collections.abc import Sequence
from typing import Any

import trio

from gossipgroups import Config, open_coordinator
from gossipgroups.testing import Line, SimulatedNetwork
from sims.ageing.past import CLOSED_PORT_TIME, Past, Visit


async def age_coordinators(
    network: SimulatedNetwork, past: Past, config: Config, groups: Sequence[str], **options: Any
) -> None:
    """Take the running coordinators through a past. `options` are the visitors', and must have `seeds`.

    The residents must not have joined the `groups` yet.
    """

    async def use_groups(visit: Visit) -> None:
        async with open_coordinator(visit.name, bind="0.0.0.0:0", config=config, **options) as visitor:
            for group in groups:
                await visitor.join_group(group, create=True)
                await visitor.leave_group(group)
                await visitor.delete_group(group)

    async def crash(visit: Visit) -> None:
        async with open_coordinator(visit.name, bind="0.0.0.0:0", config=config, **options):
            network.crash(visit.host)
            await trio.sleep_forever()

    async def play(visit: Visit) -> None:
        await network.run(visit.host, crash if visit.is_lost else use_groups, visit)
        await trio.sleep(CLOSED_PORT_TIME * config.probe_period)
        network.ingress[visit.host] = Line(loss=1.0)

    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for visit in past.visits(config):
            await trio.sleep_until(began + visit.at)
            nursery.start_soon(play, visit)
    await trio.sleep_until(began + past.seconds(config))
