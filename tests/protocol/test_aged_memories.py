"""A cluster does ordinary work after one of its memories has expired, or a counter has grown large."""

import pytest

from gossipgroups.protocol import key_choice
from gossipgroups.protocol.convergence import view_reports
from gossipgroups.protocol.groups.rules import Create, Delete, Join, Leave
from gossipgroups.protocol.joining import contacts, pings
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.receiving.filter import START_LINGER
from gossipgroups.protocol.registers import MAX_COUNTER, GroupRegister
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim import detours, suspicion
from gossipgroups.protocol.swim.awareness import Awareness
from gossipgroups.protocol.swim.closed_port_hosts import REPORT_LIFETIME
from gossipgroups.protocol.swim.moves import MOVED_SECONDS
from gossipgroups.protocol.swim.order import CLOCK_LIMIT, CLOCK_STEPS
from gossipgroups.protocol.wire.cookies import COOKIE_SECONDS
from sims.measures.cluster import NOTHING, make_whole
from tests.support.ordinary_work import GROUP, KEYS, Cluster, record_calls


@pytest.mark.parametrize("keys", [None, KEYS], ids=["plain", "encrypted"])
@pytest.mark.long
def test_tombstones(keys):
    cluster = Cluster(keys=keys, forget_after=40)
    seed, (stopped, lost) = cluster.seed, cluster.add(2)
    for command in (Join("old", "hosted", NOTHING, create=True), Leave("old", "hosted"), Delete("old")):
        cluster.perform(seed, command)
    cluster.stop(stopped)
    cluster.simulation.crash(lost, silent=True)
    make_whole(cluster.simulation)
    tables = [process.node.state.tombstones for process in cluster.processes]
    assert all(tables)
    cluster.wait(lambda: not any(tables), "the expiry", within=45)

    # The forgotten names and addresses are used again.
    cluster.perform(cluster.peers[0], Create("old"))
    cluster.perform(seed, Join("old", "hosted", NOTHING))
    for address in (stopped.address, lost.address):
        successor = cluster.start(address=address)
        cluster.wait(lambda node=successor.node: node.joined, "the start")
        cluster.perform(successor, Join(GROUP, successor.host, NOTHING))
    cluster.do_ordinary_work()


def test_cookies():
    cluster = Cluster()
    cookies, peer = cluster.seed.node._filter._cookies, cluster.peers[0].node.state.own.peer
    cookie = cookies.make(peer, cluster.time_of(cluster.seed))
    # The starts below get their cookies in one period, and echo them in the next.
    cluster.simulation.advance_to(3 * COOKIE_SECONDS - 0.001)
    assert not cookies.is_valid(peer, cookie, cluster.time_of(cluster.seed))
    cluster.do_ordinary_work()


def test_unanswered_pings(monkeypatch):
    monkeypatch.setattr(pings, "MAX_PING_AGE", 5.0)
    cluster = Cluster()
    cluster.simulation.silent.add((absent := cluster.new_address()).host)
    cluster.simulation.seek(cluster.seed, [absent])
    table = cluster.seed.node._contacts.pings
    cluster.wait(lambda: table._pending, "the first ping")
    first = next(iter(table._pending))
    cluster.wait(lambda: not table.awaits(first), "the expiry", within=15)
    late_seed = cluster.start(seeds=[], address=absent)
    make_whole(cluster.simulation)
    cluster.perform(late_seed, Join(GROUP, late_seed.host, NOTHING))
    cluster.do_ordinary_work()


def test_source_address_of_a_start():
    cluster = Cluster()
    new = cluster.start()
    cluster.wait(lambda: new.node.joined, "the start")
    sender = cluster.seed.node._filter._senders[new.node.node_id]
    assert sender.is_starting_at(new.address, cluster.time_of(cluster.seed))
    cluster.simulation.advance(START_LINGER)
    assert not sender.is_starting_at(new.address, cluster.time_of(cluster.seed))
    cluster.perform(new, Join(GROUP, new.host, NOTHING))
    cluster.do_ordinary_work()


def test_key_of_a_departed_peer():
    cluster, new_key = Cluster(keys=KEYS), Key(bytes(32))
    (behind,) = cluster.add(1)
    cluster.simulation.keys = KeyRing([new_key, *KEYS.keys])
    for process in cluster.processes:
        if process is not behind:
            process.node.use_keys(cluster.simulation.keys, cluster.time_of(process), waits_for_peers=True)
    make_whole(cluster.simulation)
    cluster.stop(behind)
    choice = cluster.seed.node.key_choice
    assert choice.advertised != new_key.id
    cluster.simulation.advance(key_choice.WAIT_SECONDS + 2)
    assert choice.advertised == new_key.id
    cluster.do_ordinary_work()


def test_missing_key():
    cluster = Cluster(keys=KEYS)
    new = cluster.start(seeds=[])
    cluster.simulation.seek(new, [cluster.new_address()])
    new.node._contacts.on_missing_key(cluster.seed.node.node_id, "9c41", cluster.time_of(new))
    assert new.node.start_status.missing_key
    memory = contacts.MISSING_KEY_ROUNDS * contacts.MAX_JOIN_BACKOFF * new.node.config.join_retry
    cluster.wait(lambda: not new.node.start_status.missing_key, "the expiry", within=memory + 2)
    cluster.simulation.seek(new, [cluster.seed.address])
    cluster.wait(lambda: new.node.joined, "the start")
    cluster.perform(new, Join(GROUP, new.host, NOTHING))
    cluster.do_ordinary_work()


def test_suspicions_refutations_and_evictions(monkeypatch):
    monkeypatch.setattr(detours, "DETOUR_TTL", 20.0)
    monkeypatch.setattr(view_reports, "REFUTATION_MEMORY", 20.0)
    monkeypatch.setattr(suspicion, "EVICTION_MEMORY", 20)
    cluster = Cluster()
    node, (paused, lost) = cluster.seed.node, cluster.add(2)
    cluster.simulation.pause(paused)
    cluster.simulation.crash(lost, silent=True)
    cluster.wait(lambda: len(node.state.live) == 4, "the detection", within=15)
    cluster.simulation.resume(paused)
    make_whole(cluster.simulation)

    def remembered():
        now = cluster.time_of(cluster.seed)
        return [
            node._prober.detours.factor(lost.node.node_id, now) > 1,
            now - node.reports.views._refuted_at[paused.node.node_id] < view_reports.REFUTATION_MEMORY,
            node._detector.suspicions._was_evicted(paused.node.node_id, now),
        ]

    assert all(remembered())
    cluster.simulation.advance(21)
    assert not any(remembered())
    cluster.simulation.crash(paused, silent=True)
    cluster.do_ordinary_work()


def test_closed_ports():
    cluster = Cluster()
    host = cluster.new_address()
    neighbours = [cluster.start(address=host._replace(port=port)) for port in range(1, 9)]
    make_whole(cluster.simulation)
    for process in neighbours:
        cluster.simulation.crash(process)
    make_whole(cluster.simulation)

    def is_remembered():
        tables = (process.node._detector._closed_ports for process in cluster.processes)
        return any(table.may_withhold(host.host, cluster.simulation.now) for table in tables)

    assert is_remembered()
    cluster.wait(lambda: not is_remembered(), "the expiry", within=2 * REPORT_LIFETIME)
    cluster.do_ordinary_work()


def test_old_address_of_a_moved_node():
    cluster = Cluster()
    mover = cluster.peers[0]
    home = mover.node.state.own.peer
    cluster.simulation.move(mover, cluster.new_address())
    make_whole(cluster.simulation)
    tables = [process.node._detector.moves for process in cluster.processes]
    assert any(home in table._silent for table in tables)
    cluster.simulation.advance(MOVED_SECONDS)
    assert all(
        cluster.simulation.now - at >= MOVED_SECONDS for table in tables for at in table._silent.values()
    )
    cluster.simulation.move(mover, home.address)
    cluster.do_ordinary_work()


def test_grace_period_of_a_busy_node():
    cluster = Cluster(busy_timeout=8)
    busy, live = cluster.peers[0], cluster.seed.node.state.live
    cluster.simulation.pause(busy, busy=True)
    cluster.wait(lambda: busy.node.node_id in live.busy, "the busy report", within=5)
    cluster.wait(lambda: busy.node.node_id not in live, "the expiry", within=10)
    cluster.simulation.resume(busy)
    cluster.do_ordinary_work()


def test_doubts_after_an_absence():
    cluster = Cluster()
    node, deadline = cluster.seed.node, cluster.simulation.config.convergence_deadline
    cluster.simulation.suspend(cluster.seed)
    cluster.simulation.advance(2 * deadline)
    cluster.simulation.resume(cluster.seed)
    cluster.wait(lambda: node.take_pause().is_absence, "the return")
    cluster.wait(lambda: node._clock.now > node._hearsay._doubt_until, "the expiry", within=5 * deadline)
    cluster.do_ordinary_work()


# Counters.


def test_awareness(monkeypatch):
    cluster = Cluster(awareness_limit=1)
    saturated = record_calls(monkeypatch, Awareness, "note", when=lambda self, delta: self.score + delta > 1)
    cluster.simulation.medium.partition([cluster.seed.host], [peer.host for peer in cluster.peers])
    cluster.wait(lambda: saturated, "the saturation", within=60)
    cluster.simulation.medium.mend()
    cluster.do_ordinary_work()


@pytest.mark.parametrize("bits", [16, 32, 47])
def test_counters_that_outgrow_an_integer_size(bits):
    cluster, boundary = Cluster(keys=KEYS), 2**bits
    seed, now = cluster.seed.node, cluster.time_of(cluster.seed)
    for process in cluster.processes:
        node = process.node
        node._outbox._number = node.messenger.asker._number = boundary - 2
        node.state.memberships._highest_clock = node._convergence[GROUP].stamp = boundary - 2
    seed._merge(seed.state.own.become(Status.ALIVE, boundary - 1), now)
    seed._merge(GroupRegister("old", boundary - 1), now)
    cluster.perform(cluster.seed, Delete("old"))
    cluster.perform(cluster.seed, Create("old"))
    cluster.simulation.pause(cluster.seed)
    cluster.wait(lambda: cluster.peers[0].node.state.live.suspects, "the suspicion", within=5)
    cluster.simulation.resume(cluster.seed)

    cluster.do_ordinary_work()

    counters = {
        "sequence number": seed._outbox.number,
        "request number": seed.messenger.asker._number,
        "logical clock": seed.state.views[GROUP][cluster.seed.host].clock,
        "stamp": seed._convergence[GROUP].stamp,
        "incarnation": seed.state.own.incarnation,
        "epoch": seed.state.replica.groups["old"].epoch,
    }
    assert [name for name, value in counters.items() if value < boundary] == []


def test_saturated_stamps_and_incarnations():
    cluster = Cluster()
    for process in cluster.processes:
        node = process.node
        node._merge(node.state.own.become(Status.ALIVE, MAX_COUNTER), cluster.time_of(process))
        for progress in node._convergence._scopes.values():
            progress.stamp = MAX_COUNTER
    cluster.do_ordinary_work()
    assert cluster.seed.node._convergence[GROUP].stamp == MAX_COUNTER


@pytest.mark.parametrize("steps", [2**32, CLOCK_LIMIT], ids=["32 bits", "limit"])
def test_probe_clock(steps):
    cluster = Cluster()
    order = cluster.seed.node._prober.order
    order.sync_clock(steps - 3 * CLOCK_STEPS, cluster.time_of(cluster.seed))
    cluster.simulation.advance(5)
    assert order.clock(cluster.time_of(cluster.seed)) > steps
    cluster.do_ordinary_work()


def test_clock_of_a_machine_that_has_run_for_ten_years():
    Cluster(clock=10 * 365 * 86_400.0).do_ordinary_work()
