"""Join a group from asyncio and print joins and leaves.

A bare `gossip://` URL discovers the current user's coordinators on this machine. Run this in two terminals:

    python examples/asyncio_watch.py --seconds 10
"""

import argparse
import asyncio
from contextlib import suppress

from gossipgroups import get_coordinator


async def main(url: str, seconds: float) -> None:
    async with get_coordinator(url) as coordinator:
        await coordinator.join_group("workers", create=True)
        views = coordinator.views("workers")
        print("members:", *sorted((await anext(views)).members), flush=True)
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                async for view in views:
                    for member in sorted(view.left):  # first, because a restarted member is in both sets
                        print("left:", member, flush=True)
                    for member in sorted(view.joined):
                        print("joined:", member, flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Join a group from asyncio and print joins and leaves.")
    parser.add_argument("url", nargs="?", default="gossip://", help="the cluster (default: %(default)s)")
    parser.add_argument(
        "--seconds", type=float, default=10.0, help="how long to watch (default: %(default)s)"
    )
    arguments = parser.parse_args()
    asyncio.run(main(arguments.url, arguments.seconds))
