"""A property test of the rooms under stops, crashes, pauses and partitions. Run it with pytest."""

import asyncio
from contextlib import suppress
from itertools import count
from tempfile import NamedTemporaryFile

from hypothesis import example, given, settings

import gossipgroups as gg
from gossipgroups.testing import Heal, Partition, Pause, Resume, Schedule, Step, Wait
from gossipgroups.testing.strategies import PATIENT, schedules

from . import rooms
from .store import Store

HOSTS = ("alpha", "beta", "gamma")


def wake_up_cut_off(host: str) -> tuple[Step, ...]:
    """Pause a host until its shards have moved, and resume it where it cannot learn of that."""
    return Pause(host), Partition({host}), Wait(30), Resume(host), Wait(3), Heal(), Wait(5)


@settings(PATIENT, max_examples=10)
@given(schedules(HOSTS, most=4))
@example(Schedule(HOSTS, tuple(step for host in HOSTS for step in wake_up_cut_off(host))))
def test_acknowledged_posts_keep_their_numbers(schedule: Schedule) -> None:
    ids = map(str, count())
    acknowledged: dict[str, int] = {}

    async def worker(host: str) -> None:
        coordinator = gg.get_coordinator("gossip:///chat", host)
        async with rooms.serve(coordinator, database.name):
            for post_id in ids:
                number = None
                while number is None:
                    await asyncio.sleep(1)
                    with suppress(gg.AskFailed):
                        number = await coordinator.ask_owner("chat", "post", [post_id, ""], shard_key="lobby")
                acknowledged[post_id] = number

    def no_post_is_lost_or_reordered(up: frozenset[str]) -> bool:
        posts = Store(database.name, gg.shard_of("lobby", rooms.SHARDS), token=2**53).load()
        stored = {post_id: number for number, (_, post_id, _) in enumerate(posts, 1)}
        return len(stored) == len(posts) and acknowledged.items() <= stored.items()

    with NamedTemporaryFile() as database:
        schedule.play(
            worker,
            backend="asyncio",
            ready=lambda up: bool(acknowledged),
            final=no_post_is_lost_or_reordered,
            within=5,
        )
