"""The environment that a schedule runs in: a checked simulation with numbered slots.

Each slot (`place`) is a host that runs at most one process. After the last step all faults are cleared, and
the cluster must become quiescent within `rest_seconds`: identical state on all nodes and no pending work.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from math import inf
from typing import Literal

from gossipgroups.config import Config
from gossipgroups.plan.bounds import rest_seconds
from gossipgroups.protocol.groups.rules import Command
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.testing.medium import BUFFER_BYTES, Line
from gossipgroups.transport.turns import SLACK
from gossipgroups.transport.udp.advertise import CHECK_INTERVAL
from sims.ageing.nodes import age_nodes
from sims.ageing.past import NO_PAST
from sims.ageing.queries import Queries
from sims.engine import Cost, Process, Simulation, Watcher, address_of, host_of
from sims.engine.clock import Clock
from sims.invariants import Broken, Checks
from sims.invariants.faultless import FaultlessCheck
from sims.measures.cluster import is_whole
from sims.schedules.applications import Applications
from sims.schedules.attacker import Attacker

CALM = Line()
KEYS = KeyRing([Key(bytes(range(32)))])
"""The key ring of encrypted clusters."""
COST = Cost(turn=0.0005, received=0.00002, sent=0.00002)
CONFIG = Config.lan().but(
    awareness_limit=3,
    suspicion_multiplier=2.0,
    suspicion_max_factor=3.0,
    busy_timeout=12.0,
    convergence_deadline=4.0,
    seed_interval=2.0,
    leave_timeout=2.0,
)
"""The `lan` preset with shorter timeouts. Idle nodes keep probing, so long timeouts are costly to simulate.
"""
FIRST_SPARE_SLOT = 45_000
"""New IP addresses are taken from this slot upwards, a range that no step can refer to."""
POLL_INTERVAL = 0.25
"""Seconds between quiescence checks."""
FINAL_ASKERS = 3
"""Maximum number of processes that ask every member once the cluster is quiescent."""
FINAL_TIMEOUT = 5.0
"""The timeout of those calls, in seconds."""


Seeds = Literal["all", "none", "stale", "own"]
"""The seeds of a new process: the latest addresses of `all` other processes, `none`, only `stale` addresses,
or only its `own`. The last three start it in isolation.
"""


class World:
    """Numbered slots and their processes.

    Without `checked`, the same datagrams are sent in much less CPU time, but there is no attacker and
    `quiesce` is unavailable.
    """

    def __init__(  # noqa: PLR0913
        self,
        seed: int,
        places: int,
        *,
        groups: Sequence[str],
        config: Config = CONFIG,
        sealed: bool = False,
        recorded: float = 0.0,
        threads: bool = False,
        watchers: Sequence[Watcher] = (),
        checked: bool = True,
    ) -> None:
        self.places = places
        self.groups = tuple(groups)
        self.checks = Checks()
        self.attacker = Attacker(seed, recorded, self.checks.outsiders)
        self.applications = Applications(seed, self.checks)
        self._faultless = FaultlessCheck(self.checks.tally)
        checkers = self.attacker, self.checks, self._faultless
        self.simulation = Simulation(
            seed,
            config,
            line=CALM,
            cost=COST,
            keys=KEYS if sealed else None,
            slack=SLACK * config.probe_period if threads else 0.0,
            watchers=(*watchers, self.applications, *(checkers if checked else ())),
        )
        self.cuts: set[str] = set()
        """The partitions that have occurred, each formatted as a list of its sides."""
        self.clones: dict[NodeId, Process] = {}
        """The running clones, by the id that they share with the original node."""
        self.calm_line = CALM
        """The conditions of all links after `calm`."""
        self.past = NO_PAST
        """What `age` plays. Set it before any start, because it also gives each slot its settings."""
        self.calms = 0
        """The number of calls to `calm`."""
        self.first_joins: dict[Process, Command] = {}
        """What each replacement submits once it has opened, which may be after the last step."""
        self._last: dict[int, Process] = {}
        self._alone: set[int] = set()
        """Slots whose process may be unknown to every peer, because it started in isolation or moved."""
        self._addresses = {place: address_of(place) for place in range(places)}
        """Each slot's current or most recent address."""
        self._leases = 0
        self._free_hosts: list[str] = []
        """Released IP addresses, oldest first."""
        self._behind: dict[int, float] = {}
        self._clone_numbers: dict[NodeId, int] = {}
        """The highest sequence number that each node's killed clones have used."""

    @property
    def tally(self) -> Counter[str]:
        """Counts of operations, faults, statuses and events."""
        return self.simulation.tally + self.simulation.medium.tally + self.checks.tally

    @property
    def running(self) -> dict[int, Process]:
        """The running processes, by slot."""
        return {place: process for place, process in sorted(self._last.items()) if process.running}

    def did(self, what: str, detail: str = "") -> None:
        """Count an action on the network, and notify the watchers."""
        self.simulation.did(what, None, detail)

    # Slots.

    def at(self, place: int) -> Process:
        """Return a slot's process."""
        return self._last[place]

    def is_free(self, place: int) -> bool:
        """Return whether the slot has no running process."""
        return place not in self._last or not self._last[place].running

    def is_up(self, place: int) -> bool:
        """Return whether the slot's process is running and not shutting down."""
        return place in self._last and self._last[place].is_up

    def is_paused(self, place: int) -> bool:
        """Return whether the slot's process is paused."""
        return not self.is_free(place) and self._last[place].paused

    def can_act(self, place: int) -> bool:
        """Return whether the slot's application can call its coordinator."""
        return self.is_up(place) and not self._last[place].paused

    def has_clone(self, place: int) -> bool:
        """Return whether the slot's node has a running clone."""
        return self._last[place].node.node_id in self.clones

    def place(self, start: int, predicate: Callable[[int], bool]) -> int | None:
        """Return the first matching slot, searching cyclically from `start`, or `None`."""
        order = ((start + offset) % self.places for offset in range(self.places))
        return next((place for place in order if predicate(place)), None)

    def group(self, start: str, predicate: Callable[[str], bool]) -> str:
        """Return the first matching group, searching cyclically from `start`, or else `start`."""
        at = self.groups.index(start)
        return next((group for group in self.groups[at:] + self.groups[:at] if predicate(group)), start)

    def address(self, place: int) -> Address:
        """Return a slot's current or most recent address."""
        return self._addresses[place]

    def host(self, place: int) -> str:
        """Return a slot's IP address."""
        return self._addresses[place].host

    # Step actions.

    def start(self, place: int, *, elsewhere: bool = False, seeds: Seeds | tuple[int, ...] = "all") -> None:
        """Start a process in a free slot. Unless its seeds are `all`, `calm` later gives it those."""
        if elsewhere:
            self._use_next_port(place)
            self.simulation.tally["start elsewhere"] += 1
        if seeds == "all":
            self._alone.discard(place)
        else:
            self._alone.add(place)
        self._start_process(place, f"node-{place}", self._seeds(place, seeds))

    def _start_process(self, place: int, name: str, seeds: Sequence[Address]) -> Process:
        simulation = self.simulation
        clock = Clock() if simulation.slack else None  # nodes on one thread share a clock
        config = self.past.config_of(place, simulation.config)
        process = simulation.start(self.address(place), name, seeds=seeds, config=config, clock=clock)
        self._last[place], self._behind[place] = process, 0
        if process.number % 2 and process.node.seeds:  # every other process starts as with `on_ready`
            process.node.require_seed()
        return process

    def age(self) -> None:
        """Take the first processes through `past`."""
        simulation, residents = self.simulation, list(self.running.values())
        if self.past.queries:
            queries = Queries(self.checks.outsiders)
            simulation.watch(queries)
            queries.make(self.past.queries, self.address(0))
        age_nodes(simulation, self.past, self.groups, self.address(0))
        if not simulation.advance_until(lambda: is_whole(residents), self._rest_seconds(), POLL_INTERVAL):
            raise Broken("rest", "not quiescent after the past: " + "; ".join(self._missing()))
        # A lost visitor may have held a report up until its deadline.
        if not any(process.node.stats.convergence.late for process in residents):
            self._faultless.resume()

    def move(self, place: int) -> None:
        """Move a slot's process to another port. `calm` reconnects it if no peer learns of the move."""
        self._use_next_port(place)
        self._alone.add(place)
        self.simulation.move(self.at(place), self.address(place))

    def renew_lease(self, place: int) -> None:
        """Give a slot a new IP address, which may previously have belonged to another host."""
        host = self.host(place)
        new = (
            self._free_hosts.pop(0) if len(self._free_hosts) > 1 else host_of(FIRST_SPARE_SLOT + self._leases)
        )
        self._leases += 1
        self._free_hosts.append(host)
        self._addresses[place] = Address(new, self.address(place).port)
        self._alone.add(place)
        self.did("new lease", f"{host} {new}")
        simulation = self.simulation
        simulation.medium.rename(host, new)
        if simulation.translation.includes(host):
            simulation.translate(new)
        simulation.move(self.at(place), self.address(place), noticed_after=CHECK_INTERVAL)
        simulation.silent.add(host)

    def _use_next_port(self, place: int) -> None:
        host, port = self._addresses[place]
        self._addresses[place] = Address(host, port + 1)

    def _seeds(self, place: int, seeds: Seeds | tuple[int, ...]) -> list[Address]:
        if isinstance(seeds, tuple):
            return [self.address(seed) for seed in seeds]
        others = [other for other in sorted(self._last) if other != place]
        match seeds:
            case "all":
                return [self.address(other) for other in others]
            case "none":
                return []
            case "own":
                return [self.address(place)]
            case "stale":
                stopped = [self.address(other) for other in others if self.is_free(other)]
                # If no process has stopped yet, use a host that never ran one.
                return stopped or [address_of(self.places)]

    def jump(self, place: int, seconds: float) -> None:
        """Step a slot's clock by `seconds`, which may be negative."""
        self.simulation.tally["jump forward" if seconds > 0 else "jump back"] += 1
        self.simulation.jump(self.at(place), seconds)
        if seconds < 0:
            self._behind[place] -= seconds  # the node's time is frozen until the clock catches up

    def partition(self, sides: Sequence[Sequence[int]]) -> None:
        """Block traffic between these sets of slots. Unlisted slots form one more side."""
        self.simulation.medium.partition(*(map(self.host, side) for side in sides))
        others = set(range(self.places)).difference(*sides)
        all_sides = sorted(sorted(side) for side in (*sides, others) if side)
        if len(all_sides) > 1:
            self.cuts.add(" | ".join(" ".join(map(str, side)) for side in all_sides))
            self.did(f"partition in {len(all_sides)}", str(all_sides))

    def cut(self, source: int, target: int, *, both: bool) -> None:
        """Block traffic from one slot to another, and in the reverse direction if `both`."""
        one, other = self.host(source), self.host(target)
        self.did("cut both ways" if both else "cut one way", f"{one} {other}")
        self.simulation.medium.cut(one, other, both=both)

    def reject(self, place: int) -> None:
        """Make a host's firewall reject all UDP with "port unreachable", until `mend`."""
        self.did("reject", self.host(place))
        self.simulation.rejecting.add(self.host(place))

    def block_tcp(self, place: int) -> None:
        """Make a host's firewall drop all TCP, until `mend`."""
        self.did("block TCP", self.host(place))
        self.simulation.tcp.blocked.add(self.host(place))

    def refuse_tcp(self, place: int) -> None:
        """Make a host's firewall refuse new TCP connections, until `mend`."""
        self.did("refuse TCP", self.host(place))
        self.simulation.tcp.refusing.add(self.host(place))

    def reset_tcp(self) -> None:
        """Reset all TCP connections, like a router that lost its connection tracking state."""
        self.did("reset TCP")
        self.simulation.tcp.reset()

    def mend(self) -> None:
        """Heal all cuts and partitions, and remove all firewall rules."""
        self.simulation.rejecting.clear()
        self.simulation.tcp.blocked.clear()
        self.simulation.tcp.refusing.clear()
        medium = self.simulation.medium
        if medium.sides:
            self.did("heal")
        if medium.cuts:
            self.did("mend")
        medium.mend()

    # Quiescence.

    def quiesce(self) -> None:
        """Clear all faults and wait for quiescence. Raises `Broken` on timeout."""
        self.calm()
        simulation = self.simulation
        bound = self._rest_seconds()
        until = simulation.now + bound
        config = simulation.config
        # A probe that started during a fault can still fail after the fault is cleared.
        longest_probe = config.probe_period * (1 + config.awareness_limit)
        simulation.advance(longest_probe)
        if not simulation.advance_until(lambda: not self._missing(), until - simulation.now, POLL_INTERVAL):
            raise Broken("rest", f"not quiescent within {bound:.0f} s: " + "; ".join(self._missing()))
        # Allow time to resolve member id conflicts: the loser probes the winner before it yields.
        simulation.advance_until(lambda: not self._lost_operations(), 2 * longest_probe, POLL_INTERVAL)
        reported = self.checks.reported
        simulation.advance(2 * config.probe_period)
        if (missing := self._missing()) or self.checks.reported != reported:
            raise Broken("rest", "quiescence did not last: " + "; ".join(missing))
        for process in self.running.values():
            self.checks.check_final_limits(process)
        self.checks.check_durability(self.running.values())
        if self.applications.askers:  # other schedules keep the trace that they had in earlier releases
            self._wait_for_overtaken_nodes()
            self._ask_every_member()

    def _wait_for_overtaken_nodes(self) -> None:
        """Wait until every node has passed the sequence numbers that peers have accepted from its clones.

        Until then, those peers drop the original's datagrams as replays. The cluster is quiescent
        nevertheless if other peers relay their probes.
        """

        def longest_lag() -> int:
            nodes = [process.node for process in self.running.values()]
            lags = [self._accepted_clone_number(node.node_id) - node._outbox.number for node in nodes]
            return max([0, *lags])

        # A node with peers sends at least one datagram in each probe period.
        bound = longest_lag() * self.simulation.config.probe_period
        self.simulation.advance_until(lambda: longest_lag() == 0, bound, POLL_INTERVAL)

    def _accepted_clone_number(self, node_id: NodeId) -> int:
        """Return the highest sequence number that a running peer can have accepted from a node's clones."""
        windows = (process.node._filter._senders.get(node_id) for process in self.running.values())
        accepted = max((window.highest for window in windows if window is not None), default=0)
        return min(accepted, self._clone_numbers.get(node_id, 0))

    def _ask_every_member(self) -> None:
        """Check that all members answer, preferably to processes whose earlier calls met faults."""
        simulation, check = self.simulation, self.checks.messages
        candidates = dict.fromkeys((*self.applications.askers, *self.running.values()))
        askers = [process for process in candidates if process.running]

        def have_finished() -> bool:
            return not any(map(check.has_open_calls, askers))

        # Open calls may occupy every slot. This wait ends, because their timeouts are checked.
        simulation.advance_until(have_finished, inf)
        timeout = FINAL_TIMEOUT + max(self._behind.values())
        calls = [
            self.applications.ask(process, group, "prompt", timeout)
            for process in askers[:FINAL_ASKERS]
            for group in self.groups
            if process.node.state.views[group]
        ]
        simulation.advance_until(have_finished, inf)
        for call in calls:
            check.check_answered(call)

    def calm(self) -> None:
        """Clear all network and process faults, leaving clocks unchanged.

        The attacker stops. Clones are killed, because a node that meets a clone first would mistake it for
        the original. Isolated processes get all peers as seeds, which models a coordinator's periodic seed
        refresh.
        """
        self.calms += 1
        self.attacker.stop()
        for node_id, clone in self.clones.items():
            self.simulation.crash(clone, silent=True)
            self._clone_numbers[node_id] = max(self._clone_numbers.get(node_id, 0), clone.node._outbox.number)
            self._restart_if_overtaken(node_id, clone)
        self.clones.clear()
        self.mend()
        self.simulation.medium.clear()
        self.simulation.medium.line = self.calm_line
        for process in self.running.values():
            process.buffer_bytes = BUFFER_BYTES
            if process.share < 1.0:
                self.simulation.slow(process, 1.0)
            self.simulation.unblock(process)
            self.simulation.resume(process)
        for place, process in self.running.items():
            if place in self._alone and process.is_up:
                self.simulation.seek(process, self._seeds(place, "all"))

    def _restart_if_overtaken(self, node_id: NodeId, clone: Process) -> None:
        """Restart a node whose datagrams would be dropped for minutes, as an operator would have to.

        Peers treat the sequence numbers that its clone used as replays. An isolated node sends so little that
        it takes a long time to get past them.
        """
        for place, process in self.running.items():
            node = process.node
            is_alone = node.node_id == node_id and len(node.state.live) == 1
            if is_alone and process.is_up and node._outbox.number < clone.node._outbox.number:
                self.simulation.crash(process, silent=True)
                self.start(place)

    def _rest_seconds(self) -> float:
        """Return the quiescence timeout in simulation time, allowing for slow and rewound clocks."""
        rates = [process.clock.rate for process in self.running.values()]
        behind = max(self._behind.values(), default=0.0)
        return (rest_seconds(self.simulation.config, self.places) + behind) / min(rates, default=1.0)

    def _lost_operations(self) -> list[str]:
        return self.checks.lost_operations(self.running.values())

    def _missing(self) -> list[str]:
        return self.checks.missing(self.running.values()) + [
            f"{process.name} has not opened"
            for process, join in self.first_joins.items()
            if process.is_up and join not in process.operations.values()
        ]
