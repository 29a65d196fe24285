"""The blocking API: open a coordinator from a URL, wait with `.get()`, and receive callbacks on a thread.

A bare `gossip://` URL discovers the current user's coordinators on this machine. Add seed addresses to join
any other cluster:

    python examples/blocking.py
    python examples/blocking.py 'gossip://127.0.0.1:7946/cluster'
"""

import argparse
import queue

import gossipgroups


def main(url: str) -> None:
    events: queue.SimpleQueue[gossipgroups.MemberJoinedGroup] = queue.SimpleQueue()
    coordinator = gossipgroups.get_coordinator(url)
    coordinator.start()

    try:
        coordinator.create_group("workers").get(timeout=5)
    except gossipgroups.GroupAlreadyExists:
        print("the group already exists")

    coordinator.watch_join_group("workers", events.put)
    # There is no need to wait for the join: a coordinator applies operations in call order.
    _ = coordinator.join_group("workers", capabilities={"slots": 4})
    update = coordinator.update_capabilities("workers", {"slots": 2})
    update.get(timeout=5)
    print("callback:", events.get(timeout=5).member_id, "joined")

    for member in sorted(coordinator.get_members("workers").get()):
        print(member, "offers", coordinator.get_member_capabilities("workers", member).get())

    coordinator.stop()  # leaves all groups and waits until the other nodes know


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Join a group with the blocking API, and show its members.")
    parser.add_argument("url", nargs="?", default="gossip://", help="the cluster (default: %(default)s)")
    main(parser.parse_args().url)
