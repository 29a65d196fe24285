"""An asyncio agent that owns shards, and a property test that searches for faults that break it.

    python examples/property_test.py              # passes 100 random fault schedules
    python examples/property_test.py --defect     # Hypothesis finds an injected lost-wakeup bug

The agent is an ordinary program with no test hooks. You can also run the test with `pytest
examples/property_test.py`. Requires the `testing` extra.
"""

import argparse
import asyncio
import logging

from hypothesis import given, settings

from gossipgroups import get_coordinator, owner
from gossipgroups.testing import Schedule
from gossipgroups.testing.strategies import PATIENT, schedules

HOSTS = ("alpha", "beta", "gamma")
SHARDS = [f"shard-{number}" for number in range(12)]


async def agent(host: str, owned: dict[str, set[str]], has_defect: bool = False) -> None:
    """Recompute this member's shards whenever the membership changes."""
    changed = asyncio.Event()
    seeds = ",".join(f"{name}:7946" for name in HOSTS)
    async with get_coordinator(f"gossip://{seeds}/shop?bind=0.0.0.0:7946", host) as coordinator:
        coordinator.watch_join_group("workers", lambda event: changed.set())
        coordinator.watch_leave_group("workers", lambda event: changed.set())
        await coordinator.join_group("workers", create=True)
        while True:
            if not has_defect:
                changed.clear()
            members = await coordinator.get_members("workers")
            await asyncio.sleep(0.5)  # a real agent would load its new shards here
            owned[host] = {shard for shard in SHARDS if owner(members, shard) == host}
            if has_defect:
                changed.clear()  # the bug: discards changes that arrived during loading
            await changed.wait()


def play(schedule: Schedule, has_defect: bool = False) -> None:
    """Check that every shard has exactly one owner soon after the faults stop."""
    owned: dict[str, set[str]] = {}

    def every_shard_has_one_owner(up: frozenset[str]) -> bool:
        return not up or sorted(shard for host in up for shard in owned[host]) == sorted(SHARDS)

    schedule.play(
        lambda host: agent(host, owned, has_defect),
        backend="asyncio",
        after_calm=every_shard_has_one_owner,
        within=30,
    )


@settings(PATIENT, max_examples=100)
@given(schedules(HOSTS))
def test_every_shard_has_one_owner_after_faults_stop(schedule: Schedule) -> None:
    play(schedule)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Search for faults that break an agent.")
    parser.add_argument("--defect", action="store_true", help="inject a lost-wakeup bug")
    parser.add_argument("--schedules", type=int, default=100, help="how many to try (default: %(default)s)")
    options = parser.parse_args()
    logging.getLogger("gossipgroups").setLevel(logging.ERROR)  # the injected faults cause warnings

    @settings(PATIENT, max_examples=options.schedules)
    @given(schedules(HOSTS))
    def search(schedule: Schedule) -> None:
        play(schedule, options.defect)

    print(f"trying {options.schedules} fault schedules...", flush=True)
    search()
    print(f"passed {options.schedules} fault schedules: every shard had one owner after recovery")
