"""The `gossip://` driver for OpenStack tooz: group membership without a server.

It adapts calls, results and errors between tooz and a `BlockingCoordinator`, and adds partitioners and leader
election.
"""

from __future__ import annotations

from gossipgroups.green_threads import import_trio as _import_trio

_import_trio()  # the patch may have come after the import of the parent package

from gossipgroups.tooz.driver import GossipDriver  # noqa: E402

__all__ = ["GossipDriver"]
