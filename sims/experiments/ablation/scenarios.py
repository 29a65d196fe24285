"""The situations that the mechanisms exist for. Each takes a cluster size and a seed, and returns a cost."""

from collections.abc import Callable, Sequence
from statistics import fmean

from gossipgroups.config import Config
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.testing.latency import Constant
from gossipgroups.testing.medium import Line
from sims.engine import Process, Simulation, Watcher, address_of
from sims.engine.simulation import BASE_PORT
from sims.experiments.detection import LATENCIES
from sims.measures.accused import Accused
from sims.measures.changes import Changes
from sims.measures.cluster import NOTHING, join_all, make_whole, start_nodes
from sims.measures.durations import Durations
from sims.measures.ghosts import Ghosts
from sims.measures.leaves import Leaves
from sims.measures.traffic import Traffic
from sims.measures.turns import Turns
from sims.measures.views import Views

GROUP = "all"
LIMIT = 300.0
"""Seconds after which a scenario that has not finished is an error."""
MERGES = 10
"""Merges per run, because only some of them deliver the member by repair."""
STARTS = 10
"""Starts per run, because only some of the joins that follow them have to wait for a retry."""
DISTANT_ROUND_TRIP = 0.3
HEALING_MARGIN = 0.15
QUEUE_DELAY, QUEUE_GROWTH, QUEUE_SECONDS = 3.0, 0.5, 30
"""A queue's longest delay, its growth per second, and how long it lasts."""
TURN_WINDOW = 0.2
"""Seconds after a change in which turns are counted. An idle node takes about 0.6 turns in that time."""


def lose_most_machines(nodes: int, seed: int) -> float:
    """Return the seconds until three survivors have reported the leaves of all other members."""
    leaves = Leaves()
    simulation, processes = _cluster(nodes, seed, leaves)
    for process in processes[3:]:
        simulation.crash(process, silent=True)
    return _time_leaves(simulation, leaves, processes[:3], processes[3:])


def leave_one_relay(nodes: int, seed: int) -> float:
    """Return the false deaths in a minute during which one node can reach only one peer."""
    accused = Accused()
    simulation, (_, *others, remote) = _cluster(nodes, seed, accused)
    for process in others:
        simulation.medium.cut(process.host, remote.host)
    simulation.advance(60.0)
    return len(accused.dead)


def heal_before_expiry(nodes: int, seed: int) -> float:
    """Return the false deaths if one node's cut heals just before the first would have been declared."""

    def cut_off_one() -> tuple[Simulation, Accused]:
        accused = Accused()
        simulation, (*others, remote) = _cluster(nodes, seed, accused)
        for process in others:
            simulation.medium.cut(process.host, remote.host)
        return simulation, accused

    rehearsal, expired = cut_off_one()
    rehearsal.advance_until(lambda: bool(expired.dead), within=LIMIT, every=0.01)
    simulation, accused = cut_off_one()
    simulation.advance(rehearsal.now - HEALING_MARGIN - simulation.now)
    simulation.medium.cuts.clear()
    simulation.advance(2.0)
    return len(accused.dead)


def fill_uplink_queue(nodes: int, seed: int) -> float:
    """Return the false deaths while a queue delays all that one node sends, by up to `QUEUE_DELAY`."""
    accused = Accused()
    simulation, (*_, member) = _cluster(nodes, seed, accused)
    for second in range(QUEUE_SECONDS):
        delay = min(QUEUE_DELAY, QUEUE_GROWTH * (1 + second))
        simulation.medium.egress[member.host] = Line(latency=Constant(delay))
        simulation.advance(1.0)
    return len(accused.dead)


def join_after_loss(nodes: int, seed: int) -> float:
    """Return the seconds until all survivors report a join that is made just as a machine is lost."""
    changes = Changes(GROUP)
    simulation, (*survivors, lost) = _cluster(nodes, seed, changes)
    simulation.crash(lost, silent=True)
    change = changes.submit(simulation.random.choice(survivors), Join(GROUP, "new", NOTHING), simulation.now)
    _wait(simulation, lambda: change.waiting_for == 1)  # the lost node never reports it
    return change.reported_at - change.wanted_at


def kill_crowded_host(nodes: int, seed: int) -> float:
    """Return the seconds until three survivors have reported the leaves of the others, on one host.

    The host sends each survivor only six ICMP errors at once, so many survivors would hide its limit.
    """
    leaves = Leaves()
    simulation = Simulation(seed, watchers=[leaves])
    survivors = start_nodes(simulation, 3)
    killed = [
        simulation.start(address_of(nodes, BASE_PORT + index), f"worker-{index}", seeds=[address_of(0)])
        for index in range(nodes - len(survivors))
    ]
    for process in killed:
        simulation.submit(process, Join(GROUP, _member(process), NOTHING, create=True))
    _settle(simulation)
    for process in killed:
        simulation.crash(process)
    return _time_leaves(simulation, leaves, survivors, killed)


def kill_one(nodes: int, seed: int) -> float:
    """Return the milliseconds until all survivors have reported the leave of a killed process."""
    leaves = Leaves()
    simulation, (*survivors, killed) = _cluster(nodes, seed, leaves)
    simulation.crash(killed)
    return 1000 * _time_leaves(simulation, leaves, survivors, [killed])


def stop_together(nodes: int, seed: int) -> float:
    """Return the seconds until all nodes but one have stopped, at 20% loss and without ICMP errors."""
    simulation, processes = _cluster(nodes, seed)
    simulation.medium.line = Line(loss=0.2)
    simulation.silent.update(process.host for process in processes)
    for process in processes[1:]:
        simulation.after(simulation.random.uniform(0, 0.002), simulation.stop, process)
    began = simulation.now
    _wait(simulation, lambda: len(simulation.processes) == 1)
    return simulation.now - began


def cut_off_quarter(nodes: int, seed: int) -> float:
    """Return the seconds until the small side of a partition has reported all of its leaves."""
    leaves = Leaves()
    simulation, processes = _cluster(nodes, seed, leaves)
    # Without keys, a suspect whose address has not been validated gets more time, which would dominate.
    simulation.advance(5 * simulation.config.probe_period)
    large, small = processes[: -(nodes // 4)], processes[-(nodes // 4) :]
    simulation.medium.partition([process.host for process in small])
    return _time_leaves(simulation, leaves, small, large)


def end_proxy(nodes: int, seed: int) -> float:
    """Return the false deaths after the TCP proxy in front of a node exits, and datagrams briefly stall."""
    accused = Accused()
    simulation, (*_, proxied) = _cluster(nodes, seed, accused)
    simulation.tcp.start_proxy(proxied.host)
    simulation.tcp.reset()
    _settle(simulation)
    simulation.tcp.end_proxy(proxied.host)
    simulation.block(proxied)
    simulation.advance(0.4)
    simulation.unblock(proxied)
    simulation.advance(4.0)
    return len(accused.dead)


def restart_seeds(nodes: int, seed: int) -> float:
    """Return the leaves that are reported after three seeds, which had stopped together, start again."""
    leaves = Leaves()
    simulation, processes = _cluster(nodes, seed, leaves)
    seeds = [process.address for process in processes[:3]]
    for process in processes:
        simulation.seek(process, seeds)
    for process in processes[:3]:
        simulation.stop(process)
    simulation.advance(3.0)
    leaves.restart()
    for address in seeds:
        _join_when_ready(simulation, simulation.start(address, seeds=seeds))
    make_whole(simulation)
    return len(leaves.reported_at)


def lose_zone(nodes: int, seed: int) -> float:
    """Return the most views that a survivor receives after a third of the machines are lost."""
    leaves, views = Leaves(), Views(GROUP)
    simulation, processes = _cluster(nodes, seed, leaves, views)
    lost, survivors = processes[: nodes // 3], processes[nodes // 3 :]
    views.restart()
    for process in lost:
        simulation.crash(process, silent=True)
    _time_leaves(simulation, leaves, survivors, lost)
    make_whole(simulation)
    return max(len(views.times[process]) for process in survivors)


def peak_after_losses(nodes: int, seed: int) -> float:
    """Return the most kilobytes that a survivor receives in one second after ten machines are lost."""
    leaves, traffic = Leaves(), Traffic()
    simulation, processes = _cluster(nodes, seed, leaves, traffic)
    lost, survivors, began = processes[-10:], processes[:-10], int(simulation.now)
    for process in lost:
        simulation.crash(process, silent=True)
    _time_leaves(simulation, leaves, survivors, lost)
    received, _ = traffic.rates(began, int(simulation.now) + 1, [process.address for process in lost])
    return received.highest


def turns_of_stop(nodes: int, seed: int) -> float:
    """Return the mean turns of an observer after a graceful stop."""
    return _count_turns(nodes, seed, Simulation.stop)


def turns_of_kill(nodes: int, seed: int) -> float:
    """Return the mean turns of an observer after a process is killed."""
    return _count_turns(nodes, seed, Simulation.crash)


def join_after_start(nodes: int, seed: int) -> float:
    """Return the mean milliseconds that a join takes if a node makes it as soon as it has started."""
    durations = Durations()
    simulation, contacts = _cluster(nodes, seed, durations)

    def join(number: int) -> float:
        contact = simulation.random.choice(contacts)
        process = simulation.start(address_of(nodes + number), seeds=[contact.address])
        durations.longest = 0.0
        _join_when_ready(simulation, process)
        _wait(simulation, lambda: process.host in process.node.reports.reported(GROUP))
        make_whole(simulation)
        seconds = durations.longest
        simulation.stop(process)
        simulation.advance(0.5)
        return seconds

    return 1000 * fmean(map(join, range(STARTS)))


def merge_repeatedly(nodes: int, seed: int) -> float:
    """Return the mean milliseconds from giving a lone member a seed until the cluster has reported it."""
    simulation, observers = _cluster(nodes, seed)

    def merge(number: int) -> float:
        process = simulation.start(address_of(nodes + number))
        join_all(simulation, [process], GROUP)
        simulation.advance(0.1)
        simulation.seek(process, [simulation.random.choice(observers).address])
        began = simulation.now
        _wait(simulation, lambda: all(process.host in one.node.reports.reported(GROUP) for one in observers))
        seconds = simulation.now - began
        simulation.stop(process)
        simulation.advance(0.5)
        return seconds

    return 1000 * fmean(map(merge, range(MERGES)))


def wake_in_new_fleet(nodes: int, seed: int) -> float:
    """Return the joins of stopped members that are reported when a node wakes among only new ones."""
    simulation, (sleeper, *old) = _cluster(nodes, seed)
    simulation.suspend(sleeper)
    for process in old:
        simulation.crash(process, silent=True)
    new = [simulation.start(address_of(nodes + index), seeds=[address_of(nodes)]) for index in range(nodes)]
    simulation.advance(2 * simulation.config.convergence_deadline)
    ghosts = Ghosts({process.host for process in old}, new)
    simulation.watch(ghosts)
    simulation.resume(sleeper)
    simulation.seek(sleeper, [address_of(nodes)])
    make_whole(simulation)
    return ghosts.joins


def slowest_new_group(nodes: int, seed: int, *, rate: float, seconds: float) -> float:
    """Return the seconds that the slowest join takes while new groups are joined beside a distant node."""
    slowest, _ = _join_new_groups(nodes, seed, rate, seconds)
    return slowest


def traffic_of_new_groups(nodes: int, seed: int, *, rate: float, seconds: float) -> float:
    """Return the kilobytes that each of those joins costs the whole cluster."""
    _, kilobytes = _join_new_groups(nodes, seed, rate, seconds)
    return kilobytes


def _join_new_groups(nodes: int, seed: int, rate: float, seconds: float) -> tuple[float, float]:
    simulation, (joiner, *_, distant) = _cluster(nodes, seed)
    simulation.medium.egress[distant.host] = Line(latency=Constant(DISTANT_ROUND_TRIP))
    _settle(simulation)
    durations, sent, joins = Durations(), simulation.sent_bytes, int(rate * seconds)
    simulation.watch(durations)
    for number in range(joins):
        join_all(simulation, [joiner], f"room-{number}")
        simulation.advance(1 / rate)
    make_whole(simulation)
    return durations.longest, (simulation.sent_bytes - sent) / joins / 1000


def _count_turns(nodes: int, seed: int, change: Callable[[Simulation, Process], None]) -> float:
    """Apply a change to a random process, and return the mean turns of the others."""
    turns = Turns()
    simulation, observers = _cluster(nodes, seed, turns)
    change(simulation, observers.pop(simulation.random.randrange(nodes)))
    turns.counts.clear()
    simulation.advance(TURN_WINDOW)
    members = {process.host for process in simulation.processes.values()}
    if any(process.node.reports.reported(GROUP).keys() != members for process in observers):
        raise AssertionError(f"the change was not reported within {TURN_WINDOW:g} s (seed {seed})")
    return fmean(turns.counts[process] for process in observers)


def _join_when_ready(simulation: Simulation, process: Process) -> None:
    """Join the group once the node has joined a cluster, as an application does."""
    if process.node.joined or process.node.alone:
        join_all(simulation, [process], GROUP)
    else:
        simulation.after(0.001, _join_when_ready, simulation, process)


def _cluster(nodes: int, seed: int, *watchers: Watcher) -> tuple[Simulation, list[Process]]:
    """Return an idle cluster whose nodes are all members of `GROUP`."""
    simulation = Simulation(seed, Config.lan(), line=Line(latency=LATENCIES["lan"]), watchers=watchers)
    processes = start_nodes(simulation, nodes)
    join_all(simulation, processes, GROUP)
    _settle(simulation)
    return simulation, processes


def _settle(simulation: Simulation) -> None:
    """Let the start-up gossip end and the TCP connections open, and stop at a random probe phase."""
    make_whole(simulation)
    simulation.advance(simulation.random.uniform(3.0, 4.0) * simulation.config.probe_period)


def _member(process: Process) -> str:
    return process.node.state.own.name


def _time_leaves(
    simulation: Simulation, leaves: Leaves, observers: Sequence[Process], gone: Sequence[Process]
) -> float:
    """Return the seconds from now until each observer has reported the leave of each process in `gone`."""
    began = simulation.now
    _wait(simulation, lambda: not any(leaves.missed(observers, _member(process)) for process in gone))
    return max(leaves.times(observers, _member(process))[-1] for process in gone) - began


def _wait(simulation: Simulation, condition: Callable[[], bool]) -> None:
    if not simulation.advance_until(condition, LIMIT, every=0.01):
        raise AssertionError(f"the scenario did not finish within {LIMIT:g} s (seed {simulation.seed})")
