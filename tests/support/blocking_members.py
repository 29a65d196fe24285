"""Starts blocking coordinators on real sockets."""

import uuid
from contextlib import ExitStack, contextmanager

import gossipgroups as gg
from tests.support.waiting import LIMIT


@contextmanager
def open_members():
    """Yield a function that starts a member of "g" in a private cluster."""
    url = f"gossip:///{uuid.uuid4().hex}"
    with ExitStack() as stack:

        def start(name):
            coordinator = stack.enter_context(gg.get_coordinator(url, name))
            coordinator.join_group("g", create=True).get(LIMIT)
            return coordinator

        yield start
