"""Changes among three nodes, of which two watch. Nobody watches Redis, because tooz would only poll it."""

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any

from gossipgroups import get_coordinator
from sims.interfaces.baselines import run_redis
from sims.interfaces.hosts import CAPABILITIES, open_in_tooz, url_of
from sims.interfaces.peer import open_peer
from sims.interfaces.rows import CPU, ELAPSED, Row
from sims.interfaces.services import Services
from sims.interfaces.timing import Extent, compare, looped

GROUP = b"changes"
REDIS = "tooz on Redis"

_numbers = count()


def _join_and_leave(driver: Any) -> None:
    driver.join_group(GROUP, CAPABILITIES).get()
    driver.leave_group(GROUP).get()


def _update(driver: Any) -> None:
    driver.update_capabilities(GROUP, {"load": next(_numbers)}).get()


def measure(extent: Extent) -> Iterator[Row]:
    size, burst = extent.choose((3, 20), (10, 500), (10_000, 5000))
    with ExitStack() as stack:
        enter = stack.enter_context
        first, second, server = enter(open_peer()), enter(open_peer()), enter(run_redis())
        seed = first.call(Services.start)
        first.call(Services.host, GROUP.decode(), size)
        second.call(Services.start, seed)
        for peer in (first, second):
            peer.call(Services.watch, GROUP.decode())
        ours, redis = enter(get_coordinator(url_of(seed))), enter(open_in_tooz(server.tooz_url))
        redis.create_group(GROUP).get()
        time_changes = partial(compare, rounds=extent.rounds, pids=[first.pid, second.pid, server.pid])

        def join_and_leave_at_once() -> None:
            names = [f"burst-{next(_numbers)}" for _ in range(burst)]
            events = second.call(Services.wait_for_count)
            for join in [ours.join_group(GROUP, CAPABILITIES, member_id=name) for name in names]:
                join.get()
            second.call(Services.wait_for_count, events + burst)
            for leave in [ours.leave_group(GROUP, member_id=name) for name in names]:
                leave.get()
            second.call(Services.wait_for_count, events + 2 * burst)

        def compare_change(what: str, change: Any) -> Iterator[Row]:
            batches = {what: looped(partial(change, ours)), REDIS: looped(partial(change, redis))}
            timings = time_changes(batches, seconds=0.05)
            for measure in (CPU, ELAPSED):
                yield timings.row(f"{what}, among {size:,} members", what, REDIS, measure)

        yield from compare_change("a join and a leave", _join_and_leave)
        batches = {"burst": looped(join_and_leave_at_once), REDIS: looped(partial(_join_and_leave, redis))}
        row = time_changes(batches).row(f"each of {burst:,} joins at once, and its leave", "burst", REDIS)
        yield replace(row, ours=[seconds / burst for seconds in row.ours])
        for driver in (ours, redis):
            driver.join_group(GROUP).get()
        yield from compare_change("an update", _update)
