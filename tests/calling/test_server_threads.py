"""A `Server` that other threads use."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from gossipgroups import get_coordinator
from gossipgroups.calling import Server
from gossipgroups.calling.server import member as server_member
from tests.calling.event_streams import event_source
from tests.calling.world import GROUP, config_of
from tests.support.waiting import LIMIT, wait_until

OVERTAKING_TIME = 0.2
"""Seconds that the second update gets to overtake the first. A correct server makes it wait."""


@pytest.mark.long
def test_update_that_is_delayed_does_not_overwrite_a_later_one(monkeypatch):
    is_delayed, may_continue = threading.Event(), threading.Event()

    def delay_first(*arguments):
        if not is_delayed.is_set():
            is_delayed.set()
            may_continue.wait(LIMIT)
        return send(*arguments)

    url = "gossip:///calls?bind=127.0.0.1:0"
    with get_coordinator(url, "a", seeds=()) as coordinator, ThreadPoolExecutor() as threads:
        server = Server(config_of(event_source, host="127.0.0.1"), coordinator, GROUP)
        serving = threads.submit(asyncio.run, server.serve())
        try:
            wait_until(lambda: server._server_member.has_joined)
            send = server_member.send_update
            monkeypatch.setattr(server_member, "send_update", delay_first)
            first = threads.submit(server.update, load=1)
            assert is_delayed.wait(LIMIT)
            second = threads.submit(server.update, load=2)
            wait([second], OVERTAKING_TIME)
            may_continue.set()
            for update in (first, second):
                update.result(LIMIT).get(LIMIT)
            published = coordinator.get_member_capabilities(GROUP, "a").get(LIMIT)
            assert published["load"] == server.capabilities["load"] == 2
        finally:
            server.should_exit = True
        serving.result(LIMIT)
