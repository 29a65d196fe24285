"""The fixes for old clusters need the upgrade of only the affected nodes. All others here run 0.10.0."""

# until 0.10.0

from random import Random

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.groups.epochs import epoch_of, exists
from gossipgroups.protocol.groups.rules import Create
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.messaging.asker import KEY_GRACE
from gossipgroups.protocol.remote_reader import Observer
from gossipgroups.protocol.status import Status
from sims.engine import Simulation, address_of
from tests.protocol.messaging.test_cut_off import PROMPTLY, cluster_with, outcomes_within
from tests.protocol.test_remote_reader import SEED, a_seal, exchange, observe
from tests.support.key_cluster import load_protocol
from tests.support.nodes import a_node
from tests.support.released_nodes import importer_of, start_released

pytestmark = pytest.mark.usefixtures("untraced")

RELEASE_0_10 = "9a24505c"
FIRST = address_of(0)


@pytest.fixture(scope="module")
def old():
    return load_protocol(importer_of(RELEASE_0_10))


def start_old(simulation, place):
    return start_released(simulation, RELEASE_0_10, address_of(place), [FIRST])


def all_see(processes, count):
    return lambda: all(len(process.node.state.live) == count for process in processes)


def test_node_with_a_lower_forget_after_recreates_a_group(old):
    simulation = Simulation(1)
    peers = [start_old(simulation, place) for place in range(2)]
    assert simulation.advance_until(all_see(peers, 2), 10)
    for command in old.rules.Create("g"), old.rules.Delete("g"):
        simulation.submit(peers[0], command)
        simulation.advance(1)
    simulation.advance(15)
    simulation.config = Config.lan().but(forget_after=10)
    processes = [*peers, simulation.start(address_of(2), seeds=[FIRST])]
    assert simulation.advance_until(all_see(processes, 3), 10)
    simulation.advance(1)
    simulation.submit(processes[-1], Create("g"))
    simulation.advance(2)
    sent = simulation.sent
    simulation.advance(1)
    assert all(exists(epoch_of(process.node.state.replica, "g")) for process in processes)
    assert simulation.sent - sent < 100


def test_one_upgraded_side_heals_a_partition_after_many_lost_machines():
    simulation = Simulation(1)
    old_side = [start_old(simulation, place) for place in (0, 1)]
    new_side = [simulation.start(address_of(place), seeds=[FIRST]) for place in (2, 3)]
    processes = old_side + new_side
    assert simulation.advance_until(all_see(processes, 4), 10)
    decode_old = importer_of(RELEASE_0_10)("gossipgroups.protocol.registers").decode_register
    lost = [a_node(number, 0, Status.DEAD) for number in range(100, 250)]
    simulation.silent.update(register.address.host for register in lost)
    for process in processes:
        simulation.seek(process, ())  # its seed has been replaced
        for register in lost:
            own = decode_old(register.packed) if process in old_side else register
            process.node._updater.merge(own, process.clock.read(simulation.now))
    for _ in range(3):
        simulation.medium.partition(process.host for process in old_side)
        assert simulation.advance_until(all_see(processes, 2), 30)
        simulation.advance(10)
        simulation.medium.mend()
        assert simulation.advance_until(all_see(processes, 4), 2 * simulation.config.reach_interval)


def test_asker_refuses_a_member_without_a_common_key(old):
    cluster = cluster_with({"relay": "on", "member": "o", "asker": "on"}, {"relay": old, "member": old})
    cluster.reload("asker", "n")
    cluster.sleep(KEY_GRACE)
    assert outcomes_within(cluster, PROMPTLY) == ["unsupported"]


def test_overlapping_queries_succeed_at_a_much_queried_seed(old, monkeypatch):
    old_filter = importer_of(RELEASE_0_10)("gossipgroups.protocol.receiving.filter")
    monkeypatch.setattr(old_filter, "MAX_UNKNOWN_SENDERS", 8)
    secret = b"k" * 32
    seal = old.seal.make_seal("blue", old.keys.KeyRing([old.keys.Key(secret)]), Random(1).randbytes)
    seed = old.node.Node(
        name="seed", address=SEED, seal=seal, config=old.config.Config.lan(), random=Random(2), now=100.0
    )
    observers = [Observer(a_seal(KeyRing([Key(secret)])), Random(f"query {number}")) for number in range(15)]
    for observer in observers[:9]:
        observe(seed, observer)
    overlapping = {Address("192.0.2.9", port): observer for port, observer in enumerate(observers[9:], 1)}
    for observer in overlapping.values():
        observer.ask((SEED,))
    for round_trip in range(len(overlapping) + 4):
        exchange(seed, overlapping, 101.0 + 0.08 * round_trip)
    assert all(observer.is_complete for observer in observers)
