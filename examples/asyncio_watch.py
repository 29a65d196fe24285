"""Join a group from asyncio and print joins and leaves.

A bare `gossip://` URL discovers the current user's coordinators on this machine. Run this in two terminals:

    python examples/asyncio_watch.py --seconds 10
"""

from __future__ import annotations

import argparse
import asyncio
import os

from gossipgroups import MemberJoinedGroup, MemberLeftGroup, get_coordinator


async def main(url: str, seconds: float) -> None:
    events: asyncio.Queue[MemberJoinedGroup | MemberLeftGroup] = asyncio.Queue()

    async with get_coordinator(url, f"host-{os.getpid()}") as coordinator:
        coordinator.watch_join_group("workers", events.put_nowait)
        coordinator.watch_leave_group("workers", events.put_nowait)
        await coordinator.join_group("workers", create=True)
        print("members:", *sorted(await coordinator.get_members("workers")), flush=True)
        try:
            async with asyncio.timeout(seconds):
                while True:
                    event = await events.get()
                    label = "joined:" if isinstance(event, MemberJoinedGroup) else "left:"
                    print(label, event.member_id, flush=True)
        except TimeoutError:
            pass


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Join a group from asyncio and print joins and leaves.")
    parser.add_argument("url", nargs="?", default="gossip://", help="the cluster (default: %(default)s)")
    parser.add_argument(
        "--seconds", type=float, default=10.0, help="how long to watch (default: %(default)s)"
    )
    arguments = parser.parse_args()
    asyncio.run(main(arguments.url, arguments.seconds))
