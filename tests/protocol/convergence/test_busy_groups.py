"""A steady stream of changes beside a distant node starves no other group."""

from itertools import count

import pytest

from gossipgroups.config import Config
from gossipgroups.events import GroupEvent
from gossipgroups.protocol.convergence.operations import Done
from gossipgroups.protocol.convergence.scopes import epoch_scope, group_of_epoch
from gossipgroups.protocol.groups.epochs import epoch_of, exists
from gossipgroups.protocol.groups.rules import Create, Delete, Join, Leave, Settle
from gossipgroups.testing.latency import Constant
from gossipgroups.testing.medium import Line
from sims.engine import Simulation, Watcher, address_of
from sims.measures.cluster import NOTHING, join_all, make_whole, start_nodes

ROUND_TRIP = 0.3
CONFIG = Config.lan().but(convergence_deadline=2.0, settle_together=2)


class Cluster(Watcher):
    """Three members of the group "quiet", of which the last is distant."""

    def __init__(self):
        self.events, self.done, self.numbers, self.is_streaming = [], {}, count(), True
        self.simulation = Simulation(1, CONFIG, watchers=[self])
        self.processes = self.busy, self.near, self.distant = start_nodes(self.simulation, 3)
        join_all(self.simulation, self.processes, "quiet")
        self.simulation.submit(self.near, Create("empty"))
        make_whole(self.simulation)
        self.simulation.medium.egress[self.distant.host] = Line(latency=Constant(ROUND_TRIP))

    def called(self, process, events, outcomes):
        self.events += [event for event in events if isinstance(event, GroupEvent)]
        self.done |= {(process, one.number): one.converged for one in outcomes if isinstance(one, Done)}

    def stream(self, command):
        """Submit `command(group)` for another group ten times a second."""
        if self.is_streaming:
            self.simulation.submit(self.busy, command(f"room{next(self.numbers)}"))
            self.simulation.after(0.1, self.stream, command)

    def converges(self, process, command, within=2 * ROUND_TRIP):
        key = process, self.simulation.submit(process, command)
        return self.simulation.advance_until(lambda: key in self.done, within) and self.done[key]


def join(group):
    return Join(group, "member", NOTHING, create=True)


@pytest.mark.long
@pytest.mark.parametrize("do_groups_exist", [True, False])
def test_every_kind_of_change_converges(do_groups_exist):
    cluster = Cluster()
    simulation, near = cluster.simulation, cluster.near
    for number in range(60 if do_groups_exist else 0):
        simulation.submit(near, Create(f"room{number}"))
    make_whole(simulation)
    began = simulation.now
    cluster.stream(join)
    simulation.advance(1.0)
    for command in (Leave("quiet", near.host), Create("new"), Delete("empty"), join("other"), Settle()):
        # One round trip more than usual, if the gate holds the change.
        assert cluster.converges(near, command, within=3 * ROUND_TRIP), command
    # The stream must outlast the deadline, or a starved change would not be reported as late.
    simulation.advance_to(max(simulation.now, began + CONFIG.convergence_deadline + ROUND_TRIP))
    assert all(event.converged for event in cluster.events)
    assert not any(process.node.stats.convergence.late for process in cluster.processes)
    cluster.is_streaming = False
    make_whole(simulation)
    assert not any(process.node._convergence.is_separated for process in cluster.processes)


def test_operations_from_before_the_stream_converge_and_await_their_own_group():
    cluster = Cluster()
    simulation = cluster.simulation
    cluster.stream(Create)
    settle = cluster.busy, simulation.submit(cluster.busy, Settle())
    assert cluster.converges(cluster.near, Create("new"), within=1.5)
    assert cluster.done[settle]
    assert {"room0", "new"} <= {event.group_id for event in cluster.events}


def test_deletion_converges_although_a_new_node_never_knew_the_group():
    cluster = Cluster()
    simulation, near = cluster.simulation, cluster.near
    cluster.stream(Create)
    simulation.advance(1.0)
    simulation.medium.cut(cluster.distant.host, near.host, both=False)
    simulation.medium.cut(cluster.distant.host, cluster.busy.host, both=False)
    simulation.advance(ROUND_TRIP / 3)
    key = near, simulation.submit(near, Delete("empty"))
    for process in cluster.processes:
        simulation.after(0.01, process.node._rumours.drop, near.node.state.replica.groups["empty"].key)
    simulation.advance(0.02)
    new = simulation.start(address_of(3), seeds=[near.address])
    simulation.medium.mend()
    assert simulation.advance_until(lambda: key in cluster.done, 1.5)
    assert cluster.done[key]
    assert not exists(epoch_of(new.node.state.replica, "empty"))


def test_stop_is_confirmed_while_groups_are_created():
    cluster = Cluster()
    for _ in range(3):
        cluster.stream(Create)
        cluster.simulation.advance(0.033)
    cluster.simulation.advance(1.0)
    cluster.simulation.stop(cluster.near)
    cluster.simulation.advance(2 * ROUND_TRIP)
    assert cluster.simulation.tally["stopped, told"] == 1


def test_settle_keeps_its_deadline_if_a_late_creation_is_separated():
    cluster = Cluster()
    simulation, near = cluster.simulation, cluster.near
    simulation.medium.egress.clear()
    simulation.medium.ingress[cluster.distant.host] = Line(mtu=220)  # it acks pings, but lacks the group
    simulation.submit(near, Create("long" * 50))
    simulation.advance(CONFIG.convergence_deadline + 1)
    settle = near, simulation.submit(near, Settle())
    simulation.advance(1.0)
    simulation.submit(near, Create("next"))
    simulation.advance(CONFIG.convergence_deadline - 0.9)
    assert cluster.done[settle] is False


@pytest.mark.long
def test_slow_state_transfer_starts_no_round_for_each_group():
    cluster = Cluster()
    simulation, near = cluster.simulation, cluster.near
    simulation.medium.egress.clear()
    for number in range(800):
        simulation.submit(near, Create(f"{number:0200}"))
    make_whole(simulation)
    simulation.medium.ingress[address_of(3).host] = Line(latency=Constant(0.2))
    new = simulation.start(address_of(3), seeds=[near.address])
    assert not simulation.advance_until(lambda: new.node.joined, 1.0)
    make_whole(simulation)
    assert not any(map(group_of_epoch, new.node._convergence._scopes))


def test_operation_completes_if_its_group_is_removed_while_it_awaits_the_epoch():
    cluster = Cluster()
    simulation, near = cluster.simulation, cluster.near
    cluster.stream(Create)
    simulation.advance(1.0)
    assert simulation.advance_until(lambda: near.node._convergence.is_separated, 10)
    key = near, simulation.submit(near, Create("new"))
    assert simulation.advance_until(lambda: epoch_scope("new") in near.node._operations._by_scope, 1.0, 0.001)
    near.node._updater.forget(near.node.state.replica.groups["new"])
    # A peer restores the group here, which would complete a forgotten operation too.
    assert epoch_scope("new") not in near.node._operations._by_scope
    assert simulation.advance_until(lambda: key in cluster.done, CONFIG.convergence_deadline)
