"""Small applications, each with an optional bug of a different kind, and the property that it breaks.

Each function takes a schedule, and plays the correct application unless `buggy` is set.
"""

import asyncio
import queue
import threading
import time
from itertools import count

import trio

from gossipgroups import (
    MemberCapabilitiesUpdated,
    MemberJoinedGroup,
    MemberLeftGroup,
    NodeSuspected,
    fencing_token,
    get_coordinator,
    open_coordinator,
    owner,
    run_in_one,
    start_shards,
)

HOSTS = ("a", "b", "c")
VOTERS = (*HOSTS, "d")
URL = "gossip://a,b,c?bind=0.0.0.0:7946"
GROUP = "service"
RECOVERY_TIME = 30


def suspect_as_dead(schedule, buggy):
    """A trio load balancer caches its backends' ports. The bug evicts a mere suspect for good."""
    ports = count(8000)
    listening, routes = {}, {}

    async def balancer(host):
        listening[host] = next(ports)
        async with (
            open_coordinator(host, bind="0.0.0.0:7946", seeds=HOSTS) as coordinator,
            coordinator.events() as events,
        ):
            await coordinator.join_group(GROUP, listening[host], create=True)
            routes[host] = table = coordinator.get_members_with_capabilities(GROUP)
            async for event in events:
                match event:
                    case MemberJoinedGroup() | MemberCapabilitiesUpdated():
                        table[event.member_id] = event.capabilities
                    case NodeSuspected() if buggy:
                        table.pop(event.name, None)
                    case MemberLeftGroup():
                        table.pop(event.member_id, None)

    def routes_are_current(up):
        return all(routes.get(host) == {backend: listening.get(backend) for backend in up} for host in up)

    schedule.play(balancer, after_calm=routes_are_current, within=RECOVERY_TIME)


def check_then_act(schedule, buggy):
    """A trio monitor scrapes every member in turn. The bug looks a member up after it may have left."""
    scraped = {}

    async def monitor(host):
        async with open_coordinator(host, bind="0.0.0.0:7946", seeds=HOSTS) as coordinator:
            await coordinator.join_group(GROUP, f"http://{host}/metrics", create=True)
            while True:
                urls = set()
                for member, listed in sorted(coordinator.get_members_with_capabilities(GROUP).items()):
                    urls.add(coordinator.get_member_capabilities(GROUP, member) if buggy else listed)
                    await trio.sleep(0.2)  # the request
                scraped[host] = urls
                await trio.sleep(2)

    def all_are_scraped(up):
        return all(scraped.get(host) == {f"http://{member}/metrics" for member in up} for host in up)

    schedule.play(monitor, after_calm=all_are_scraped, within=RECOVERY_TIME)


def split_brain(schedule, buggy):
    """A trio database has a primary only on the side with a majority. The bug accepts exactly half."""
    quorum = len(VOTERS) // 2 if buggy else len(VOTERS) // 2 + 1
    primaries = set()
    last_safe = 0.0

    async def replica(host):
        async with open_coordinator(host, bind="0.0.0.0:7946", seeds=VOTERS) as coordinator:
            await coordinator.join_group(GROUP, create=True)
            try:
                while True:
                    members = coordinator.get_members(GROUP)
                    if len(members) >= quorum and host == min(members):
                        primaries.add(host)
                    else:
                        primaries.discard(host)
                    await trio.sleep(0.5)
            finally:
                primaries.discard(host)

    def two_primaries_are_transient(up):
        # Membership is eventually consistent, so a brief overlap is unavoidable.
        nonlocal last_safe
        if len(primaries & up) <= 1:
            last_safe = trio.current_time()
        return trio.current_time() - last_safe < 15

    def majority_has_a_primary(up):
        return len(up) < quorum or primaries & up == {min(up)}

    schedule.play(
        replica, always=two_primaries_are_transient, after_calm=majority_has_a_primary, within=RECOVERY_TIME
    )


def unhandled_failure(schedule, buggy):
    """An asyncio dispatcher on host `a` reassigns a leaver's jobs. The bug handles only graceful leaves."""
    assigned = dict.fromkeys(f"job-{number}" for number in range(12))

    async def node(host):
        async with get_coordinator(URL, host) as coordinator:
            await coordinator.join_group(GROUP, create=True)
            if host != "a":
                await asyncio.Event().wait()

            def requeue(event):
                if event.reason == "left" or not buggy:
                    assigned.update({job: None for job in assigned if assigned[job] == event.member_id})

            coordinator.watch_leave_group(GROUP, requeue)
            while True:
                await asyncio.sleep(1)
                workers = await coordinator.get_members(GROUP)
                assigned.update({job: owner(workers, job) for job in assigned if assigned[job] is None})

    def every_job_has_a_live_worker(up):
        return set(assigned.values()) <= up

    schedule.play(node, backend="asyncio", after_calm=every_job_has_a_live_worker, within=RECOVERY_TIME)


def expired_lease(schedule, buggy):
    """An asyncio worker holds a lease. The bug ends its membership block when the lease expires."""
    seen = {}

    async def worker(host):
        async with get_coordinator(URL, host, lease=4) as coordinator:
            async with coordinator.membership(GROUP) as membership:
                while membership.reason is None or not buggy:
                    await work(coordinator, host)
            while True:
                await work(coordinator, host)

    async def work(coordinator, host):
        coordinator.renew_lease()
        seen[host] = await coordinator.get_members(GROUP)
        await asyncio.sleep(1)

    def all_workers_are_members(up):
        return all(seen.get(host) == up for host in up)

    schedule.play(worker, backend="asyncio", after_calm=all_workers_are_members, within=RECOVERY_TIME)


def lost_write(schedule, buggy):
    """An asyncio service stores orders in batches. The bug acknowledges them before they are stored."""
    orders = count()
    acknowledged, database, batches = set(), set(), {}

    async def service(host):
        batch = []

        def flush():
            database.update(batch)
            acknowledged.update(batch)
            batch.clear()

        async with get_coordinator(URL, host) as coordinator:
            await coordinator.join_group(GROUP, create=True)
            batches[host] = batch
            try:
                while True:
                    await asyncio.sleep(0.25)  # until the next order arrives
                    order = f"order-{next(orders)}"
                    if owner(await coordinator.get_members(GROUP), order) == host:
                        batch.append(order)
                        if buggy:
                            acknowledged.add(order)
                    if len(batch) == 5:
                        flush()
            finally:
                await asyncio.sleep(0.05)  # the database's latency
                flush()

    def acknowledged_orders_survive(up):
        buffered = {order for host in up for order in batches.get(host, ())}
        return acknowledged <= database | buffered

    schedule.play(service, backend="asyncio", after_calm=acknowledged_orders_survive, within=RECOVERY_TIME)


def unjoined_thread(schedule, buggy):
    """A threaded consumer reads each shard in a helper thread. The bug does not wait for its end."""
    readers = []

    def consumer(host):
        def read(shard, stop):
            readers.append((shard, host))
            try:
                while not stop.is_set():
                    time.sleep(3)  # a batch
            finally:
                readers.remove((shard, host))

        def consume(shard, stop):
            reader = threading.Thread(target=read, args=(shard, stop))
            reader.start()
            stop.wait()
            if not buggy:
                reader.join()

        with get_coordinator(URL, host) as coordinator:
            coordinator.join_group(GROUP, create=True).get()
            with start_shards(coordinator, GROUP, 3, consume):
                threading.Event().wait()

    def each_shard_has_one_reader(up):
        for shard in range(3):
            hosts = [host for each, host in readers if each == shard]
            assert len(hosts) <= 1, (
                f"the reader threads of shard {shard} run on {' and '.join(hosts)} at once"
            )

    schedule.play(consumer, backend="threads", always=each_shard_has_one_reader, within=10)


def daemon_writer(schedule, buggy):
    """A threaded service queues orders for a writer thread. The bug exits without waiting for the queue."""
    orders = count()
    queued = {}

    def service(host):
        backlog, unwritten = queue.Queue(), queued.setdefault(host, [])

        def write():
            while True:
                order = backlog.get()
                time.sleep(0.9)  # the database's latency
                unwritten.remove(order)
                backlog.task_done()

        threading.Thread(target=write, name="writer", daemon=True).start()
        with get_coordinator(URL, host) as coordinator:
            coordinator.join_group(GROUP, create=True).get()
            try:
                while True:
                    time.sleep(1)  # until the next order arrives
                    unwritten.append(order := f"order-{next(orders)}")
                    backlog.put(order)
            finally:
                if not buggy:
                    backlog.join()

    def no_order_is_lost(up):
        for host in sorted(queued.keys() - up):
            assert not queued[host], f"{host} has exited, but its writer thread had not stored {queued[host]}"

    schedule.play(service, backend="threads", after_calm=no_order_is_lost, within=5)


def callback_race(schedule, buggy):
    """A threaded monitor polls its peers. The bug lets the leave callback remove one during its poll."""

    def monitor(host):
        polls, lock = {}, threading.Lock()

        def on_join(event):
            with lock:
                polls[event.member_id] = 0

        def on_leave(event):
            with lock:
                del polls[event.member_id]

        coordinator = get_coordinator(URL, host)
        coordinator.watch_join_group(GROUP, on_join)
        coordinator.watch_leave_group(GROUP, on_leave)
        with coordinator:
            coordinator.join_group(GROUP, create=True).get()
            while True:
                time.sleep(0.1)
                with lock:
                    peers = sorted(polls)
                for peer in peers:
                    time.sleep(0.5)  # the request
                    with lock:
                        if buggy or peer in polls:
                            polls[peer] += 1

    schedule.play(monitor, backend="threads", within=10)


def _play_single_job(schedule, job, final, url=URL):
    async def program(host):
        async with get_coordinator(url, host) as coordinator:
            await coordinator.join_group(GROUP, create=True)
            await run_in_one(coordinator, GROUP, job)

    schedule.play(program, backend="asyncio", final=final, within=5)


def lost_update(schedule, buggy):
    """A job copies a log to a table. The bug commits its offset first, so a handover skips an update."""
    offset, table = 0, set()

    async def copy():
        nonlocal offset
        while True:
            update = offset
            if buggy:
                offset = update + 1
            await asyncio.sleep(0.05)  # the write is in flight
            table.add(update)
            offset = max(offset, update + 1)
            await asyncio.sleep(0.2)

    def no_update_is_skipped(up):
        return table == set(range(max(table) + 1))

    _play_single_job(schedule, copy, no_update_is_skipped)


def missing_fence(schedule, buggy):
    """A job with quick takeovers numbers invoices. The bug lets the store accept a replaced owner's write."""
    invoices, highest = [], 0

    def check_token():
        nonlocal highest
        if fencing_token() < highest and not buggy:
            raise PermissionError("a later owner has used the store")
        highest = max(highest, fencing_token())

    async def issue():
        while True:
            check_token()
            number = len(invoices)
            await asyncio.sleep(0.05)
            check_token()
            invoices.append(number)
            await asyncio.sleep(0.2)

    def numbers_are_unique(up):
        return 0 < len(invoices) == len(set(invoices))

    _play_single_job(schedule, issue, numbers_are_unique, f"{URL}&doubt_timeout=0")


def late_watch(schedule, buggy):
    """An asyncio proxy lists its peers. The bug watches for leaves only after it has loaded its settings."""
    peers = {}

    async def proxy(host):
        peers[host] = known = set()

        def watch_leaves():
            coordinator.watch_leave_group(GROUP, lambda event: known.discard(event.member_id))

        coordinator = get_coordinator(URL, host)
        coordinator.watch_join_group(GROUP, lambda event: known.add(event.member_id))
        if not buggy:
            watch_leaves()
        async with coordinator:
            await coordinator.join_group(GROUP, create=True)
            await asyncio.sleep(0.3)  # the settings
            if buggy:
                watch_leaves()
            await asyncio.Event().wait()

    def peers_are_current(up):
        return all(peers[host] == up for host in up)

    schedule.play(proxy, backend="asyncio", after_calm=peers_are_current, within=RECOVERY_TIME)


def unguarded_warm_up(schedule, buggy):
    """A trio worker takes a licence during its start. The bug keeps it if the warm-up is interrupted."""
    licences, leaked = set(), []

    async def work(licence):
        await trio.sleep(0.6)  # loading a model
        licences.add(licence)
        if buggy:
            await trio.sleep(0.3)  # the warm-up
        try:
            await trio.sleep_forever()
        finally:
            licences.remove(licence)

    async def worker(host):
        licence = object()
        try:
            async with open_coordinator(host, bind="0.0.0.0:7946", seeds=HOSTS) as coordinator:
                await coordinator.join_group(GROUP, create=True)
                await work(licence)
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(0.01)  # a crash ends here, and may leak
            if licence in licences:
                leaked.append(host)

    def no_licence_is_leaked(up):
        return not leaked

    schedule.play(worker, after_calm=no_licence_is_leaked, within=5)


def vanished_donor(schedule, buggy):
    """A threaded replica copies its data from a peer at its start. The bug gives up if that peer leaves."""

    def replica(host):
        def copy():
            while peers := sorted(coordinator.get_members(GROUP).get() - {host}):
                donor = peers[0]
                time.sleep(0.4)  # the transfer
                if donor in coordinator.get_members(GROUP).get():
                    return
                if buggy:
                    raise ConnectionResetError(f"{donor} left during the transfer")

        with get_coordinator(URL, host) as coordinator:
            coordinator.join_group(GROUP, create=True).get()
            copier = threading.Thread(target=copy, name="copier")
            copier.start()
            try:
                threading.Event().wait()
            finally:
                copier.join()

    schedule.play(replica, backend="threads", within=2)
