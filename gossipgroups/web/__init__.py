"""HTTP health checks, membership, metrics and a live page. Requires the `web` extra.

`make_app` returns a read-only ASGI application. Mount it in FastAPI or Starlette, or serve it with
`gossipgroups node --http`.
"""

from gossipgroups.extras import requiring_extra

with requiring_extra(__name__, "web"):
    from gossipgroups.web.app import make_app
    from gossipgroups.web.metrics import CoordinatorCollector

__all__ = ["CoordinatorCollector", "make_app"]
