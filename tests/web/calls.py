"""Members that call each other, for the tests of their metrics and rows."""

import httpx

from gossipgroups.calling import GroupTransport
from tests.support.waiting import LIMIT


def join(coordinator, members):
    joins = [coordinator.join_group("agents", {"port": 80}, create=True, member_id=name) for name in members]
    for request in joins:
        request.get(LIMIT)


def client_of(coordinator, statuses, **options):
    """Return a client whose members answer with their `statuses`, or else with 200."""

    def answer(request):
        return httpx.Response(statuses.get(request.extensions["member_id"], 200))

    transport = GroupTransport(coordinator, "agents", transport=httpx.MockTransport(answer), **options)
    return httpx.Client(transport=transport, base_url="http://agents", timeout=0.01)


def named_in_query(request):
    return request.url.query or None
