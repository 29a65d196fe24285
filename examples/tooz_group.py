"""Create, join and list a group through OpenStack tooz, without a server.

This follows tooz's group membership tutorial; only the URL is specific to gossipgroups. Run tooz_watch.py in
another terminal to see this member join and leave:

    python examples/tooz_group.py
    python examples/tooz_group.py 'gossip://127.0.0.1:7946/cluster'
"""

import argparse
import os

from tooz import coordination


def main(url: str, group: str) -> None:
    coordinator = coordination.get_coordinator(url, f"host-{os.getpid()}".encode())
    coordinator.start()

    try:
        coordinator.create_group(group.encode()).get()
    except coordination.GroupAlreadyExist:
        print("the group already exists")

    coordinator.join_group(group.encode(), {"slots": 4}).get()
    for member in sorted(coordinator.get_members(group.encode()).get()):
        print("member:", member.decode())

    coordinator.stop()  # leaves the group


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Create and join a group through tooz.")
    parser.add_argument("url", nargs="?", default="gossip://", help="the cluster (default: %(default)s)")
    parser.add_argument("--group", default="workers", help="the group (default: %(default)s)")
    arguments = parser.parse_args()
    main(arguments.url, arguments.group)
