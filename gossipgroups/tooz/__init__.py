"""The `gossip://` driver for OpenStack tooz: group membership without a server.

It adapts calls, results and errors between tooz and a `BlockingCoordinator`, and adds partitioners and leader
election.
"""

from gossipgroups.extras import requiring_extra

with requiring_extra(__name__, "tooz"):
    from gossipgroups.tooz.driver import GossipDriver

__all__ = ["GossipDriver"]
