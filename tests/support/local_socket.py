"""A node opens its local socket in the background, so a command run just after its start may miss it."""

from gossipgroups.cli.query.local import find_nodes
from tests.support.waiting import wait_until


def wait_for_local_socket(address):
    """Block until commands can find the node at `address`."""
    wait_until(lambda: str(address) in {node.address for node in find_nodes()[0]}, f"the socket of {address}")
