"""A first group: one coordinator joins and leaves while another watches.

Both run in this process. They form their own cluster unless you pass the address of an existing one:

    python examples/first_group.py
    python examples/first_group.py 127.0.0.1:7946
"""

import argparse

import trio

from gossipgroups import MemberJoinedGroup, MemberLeftGroup, open_coordinator


async def main(seeds: list[str]) -> None:
    joined, left = trio.Event(), trio.Event()

    def on_join(event: MemberJoinedGroup) -> None:
        print(f"host-1 callback: {event.member_id} joined {event.group_id}")
        joined.set()

    async def on_leave(event: MemberLeftGroup) -> None:  # a callback may be async, too
        print(f"host-1 callback: {event.member_id} left {event.group_id} (reason: {event.reason})")
        left.set()

    async with open_coordinator("host-1", seeds=seeds) as one:
        one.watch_join_group("workers", on_join)
        one.watch_leave_group("workers", on_leave)

        # This would normally run on another machine. Any coordinator's address works as a seed.
        async with open_coordinator("host-2", seeds=[str(one.node.address)]) as two:
            await two.join_group("workers", capabilities={"slots": 4}, create=True)
            print("members:", *one.get_members("workers"))
            print("host-2 offers", one.get_member_capabilities("workers", "host-2"))
            await joined.wait()
        await left.wait()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Watch a second coordinator join and leave a group.")
    parser.add_argument(
        "seeds", nargs="*", metavar="HOST:PORT", help="seed addresses (default: start a new cluster)"
    )
    trio.run(main, parser.parse_args().seeds)
