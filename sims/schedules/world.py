"""The world of a schedule: a simulation with all checks, and numbered places for processes.

Steps name a machine by the number of its place. Each machine runs one process at most. At the end of a
schedule all faults end. The nodes must then be at rest within `rest_seconds`: they have the same state, and
nothing is left to do. Otherwise an invariant is broken.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Literal

from gossipgroups.config import Config
from gossipgroups.plan.bounds import rest_seconds
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.testing.medium import BUFFER_BYTES, Line
from gossipgroups.transport.reactor.turns import SLACK
from gossipgroups.transport.udp.advertise import CHECK_INTERVAL
from sims.engine import Cost, Process, Simulation, Watcher, address_of, host_of
from sims.engine.clock import Clock
from sims.invariants import Broken, Checks
from sims.schedules.attacker import Stranger

CALM = Line()
KEYS = KeyRing([Key(bytes(range(32)))])
"""The keys of a cluster that has any."""
COST = Cost(turn=0.0005, received=0.00002, sent=0.00002)
CONFIG = Config.lan().but(
    awareness_limit=3,
    suspicion_multiplier=2.0,
    suspicion_max_factor=3.0,
    convergence_deadline=4.0,
    seed_interval=2.0,
    leave_timeout=2.0,
)
"""The preset `lan` with shorter waits. Nodes send datagrams all the time, so long waits make a run slow."""
LONGEST_PROBE = CONFIG.probe_period * (1 + CONFIG.awareness_limit)
"""The longest time that a probe takes, in seconds. One that began during a fault may still fail after it."""
LEASES = 45_000
"""New IP addresses for machines are those of the places from here on. No step names these places."""
STEP = 0.25
"""Seconds between two checks whether the nodes are at rest."""


Seeds = Literal["all", "none", "stale", "own"]
"""The seeds of a new process. `all`: the last addresses of all other processes. `none`: no seeds. `stale`:
only addresses at which no process runs any more. `own`: only its own address. The last three let it begin
alone."""


class World:
    """The places 0, 1, … and their processes."""

    def __init__(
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
    ) -> None:
        self.places = places
        self.groups = tuple(groups)
        self.checks = Checks()
        self.stranger = Stranger(seed, recorded, self.checks.outsiders)
        self.simulation = Simulation(
            seed,
            config,
            line=CALM,
            cost=COST,
            keys=KEYS if sealed else None,
            slack=SLACK * config.probe_period if threads else 0.0,
            watchers=(*watchers, self.stranger, self.checks),
        )
        self.cuts: set[str] = set()
        """The partitions that have occurred, each as its sides: `0 1 | 2`."""
        self.clones: dict[NodeId, Process] = {}
        """The running clones, by the id that they share with the original node."""
        self.calms = 0
        """How often `calm` was called."""
        self._last: dict[int, Process] = {}
        self._alone: set[int] = set()
        """Places whose process may be unknown to all others, as it began alone or has moved."""
        self._addresses = {place: address_of(place) for place in range(places)}
        """The address at which the process of each place runs, or ran last."""
        self._leases = 0
        self._free_hosts: list[str] = []
        """IP addresses that machines had before, the oldest first."""
        self._behind: dict[int, float] = {}

    @property
    def tally(self) -> Counter[str]:
        """How often each operation, fault, status and event has occurred."""
        return self.simulation.tally + self.simulation.medium.tally + self.checks.tally

    @property
    def running(self) -> dict[int, Process]:
        """The running processes, by place."""
        return {place: process for place, process in sorted(self._last.items()) if process.running}

    def did(self, what: str, detail: str = "") -> None:
        """Count something that was done to the network, and tell the watchers."""
        self.simulation.did(what, None, detail)

    # Places.

    def at(self, place: int) -> Process:
        """The process that runs at a place."""
        return self._last[place]

    def is_free(self, place: int) -> bool:
        """Whether no process runs here."""
        return place not in self._last or not self._last[place].running

    def is_up(self, place: int) -> bool:
        """Whether a process runs here and is not stopping."""
        return place in self._last and self._last[place].is_up

    def is_paused(self, place: int) -> bool:
        """Whether the process here is suspended."""
        return not self.is_free(place) and self._last[place].paused

    def can_act(self, place: int) -> bool:
        """Whether the application here can call its coordinator."""
        return self.is_up(place) and not self._last[place].paused

    def has_clone(self, place: int) -> bool:
        """Whether the node here has a running clone."""
        return self._last[place].node.node_id in self.clones

    def place(self, drawn: int, wanted: Callable[[int], bool]) -> int | None:
        """The first place, from `drawn` on, at which a step makes sense. `None` if there is none."""
        order = ((drawn + each) % self.places for each in range(self.places))
        return next((place for place in order if wanted(place)), None)

    def group(self, drawn: str, wanted: Callable[[str], bool]) -> str:
        """The first group, from `drawn` on, for which a step makes sense. `drawn` if there is none."""
        at = self.groups.index(drawn)
        return next((group for group in self.groups[at:] + self.groups[:at] if wanted(group)), drawn)

    def address(self, place: int) -> Address:
        """The address at which the process of a place runs, or ran last."""
        return self._addresses[place]

    def host(self, place: int) -> str:
        """The IP address of the machine at a place."""
        return self._addresses[place].host

    # What steps do.

    def start(self, place: int, *, elsewhere: bool = False, seeds: Seeds = "all") -> None:
        """Start a process on a free place. If it begins alone, `calm` lets it find the others."""
        if elsewhere:
            self._use_next_port(place)
            self.simulation.tally["start elsewhere"] += 1
        if seeds == "all":
            self._alone.discard(place)
        else:
            self._alone.add(place)
        clock = Clock() if self.simulation.slack else None  # nodes of one thread share its clock
        self._last[place] = self.simulation.start(
            self.address(place), f"node-{place}", seeds=self._seeds(place, seeds), clock=clock
        )
        self._behind[place] = 0

    def move(self, place: int) -> None:
        """Give the process here another port. If no other node learns of it, `calm` tells them."""
        self._use_next_port(place)
        self._alone.add(place)
        self.simulation.move(self.at(place), self.address(place))

    def renew_lease(self, place: int) -> None:
        """Give the machine here another IP address. Another machine may have had it before."""
        host = self.host(place)
        new = self._free_hosts.pop(0) if len(self._free_hosts) > 1 else host_of(LEASES + self._leases)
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

    def _seeds(self, place: int, seeds: Seeds) -> list[Address]:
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
                # If no process has stopped yet: a machine on which none ever ran.
                return stopped or [address_of(self.places)]

    def jump(self, place: int, seconds: float) -> None:
        """Put the clock here forward by so many seconds, or back if they are negative."""
        self.simulation.tally["jump forward" if seconds > 0 else "jump back"] += 1
        self.simulation.jump(self.at(place), seconds)
        if seconds < 0:
            self._behind[place] -= seconds  # the node's time stands still until the clock has caught up

    def partition(self, sides: Sequence[Sequence[int]]) -> None:
        """Let no datagram pass between these sets of places. All other places are one more set."""
        self.simulation.medium.partition(*(map(self.host, side) for side in sides))
        others = set(range(self.places)).difference(*sides)
        whole = sorted(sorted(side) for side in (*sides, others) if side)
        if len(whole) > 1:
            self.cuts.add(" | ".join(" ".join(map(str, side)) for side in whole))
            self.did(f"partition in {len(whole)}", str(whole))

    def cut(self, source: int, target: int, *, both: bool) -> None:
        """Let no datagram pass from one place to another. `both`: nor back."""
        one, other = self.host(source), self.host(target)
        self.did("cut both ways" if both else "cut one way", f"{one} {other}")
        self.simulation.medium.cut(one, other, both=both)

    def reject(self, place: int) -> None:
        """Let the firewall of a machine report all UDP ports as closed, until `mend`."""
        self.did("reject", self.host(place))
        self.simulation.rejecting.add(self.host(place))

    def block_tcp(self, place: int) -> None:
        """Let the firewall of a machine drop all TCP, until `mend`."""
        self.did("block TCP", self.host(place))
        self.simulation.tcp.blocked.add(self.host(place))

    def refuse_tcp(self, place: int) -> None:
        """Let the firewall of a machine refuse all new TCP connections, until `mend`."""
        self.did("refuse TCP", self.host(place))
        self.simulation.tcp.refusing.add(self.host(place))

    def reset_tcp(self) -> None:
        """End all TCP connections, as a router does that has forgotten them."""
        self.did("reset TCP")
        self.simulation.tcp.reset()

    def mend(self) -> None:
        """End all cuts and partitions, and open all firewalls."""
        self.simulation.rejecting.clear()
        self.simulation.tcp.blocked.clear()
        self.simulation.tcp.refusing.clear()
        medium = self.simulation.medium
        if medium.sides:
            self.did("heal")
        if medium.cuts:
            self.did("mend")
        medium.mend()

    # Rest.

    def come_to_rest(self) -> None:
        """End all faults, and wait until the nodes are at rest. Raises `Broken` if that takes too long."""
        self.calm()
        simulation = self.simulation
        bound = self._rest_seconds()
        until = simulation.now + bound
        simulation.advance(LONGEST_PROBE)
        if not simulation.advance_until(lambda: not self._missing(), until - simulation.now, STEP):
            raise Broken("rest", f"none within {bound:.0f} s: " + "; ".join(self._missing()))
        # If two nodes have joined with one member id, one must give it up. It first probes the other one.
        simulation.advance_until(lambda: not self._unkept(), 2 * LONGEST_PROBE, STEP)
        reported = self.checks.reported
        simulation.advance(2 * CONFIG.probe_period)
        if (missing := self._missing()) or self.checks.reported != reported:
            raise Broken("rest", "it did not last: " + "; ".join(missing))
        for process in self.running.values():
            self.checks.at_rest(process)
        self.checks.all_at_rest(self.running.values())

    def calm(self) -> None:
        """End all faults of the network and of running processes. Clocks stay as they are.

        The stranger stops. Clones end, as a node that receives a clone's datagrams first would take it for
        the original. Processes that began alone get the addresses of all others. A real coordinator finds
        them too, as it looks up its seeds now and then.
        """
        self.calms += 1
        self.stranger.stop()
        for node_id, clone in self.clones.items():
            self.simulation.crash(clone, silent=True)
            self._restart_outnumbered(node_id, clone)
        self.clones.clear()
        self.mend()
        self.simulation.medium.clear()
        self.simulation.medium.line = CALM
        for process in self.running.values():
            process.buffer_bytes = BUFFER_BYTES
            if process.share < 1.0:
                self.simulation.slow(process, 1.0)
            self.simulation.unblock(process)
            self.simulation.resume(process)
        for place, process in self.running.items():
            if place in self._alone and process.is_up:
                self.simulation.seek(process, self._seeds(place, "all"))

    def _restart_outnumbered(self, node_id: NodeId, clone: Process) -> None:
        """Restart a node whose datagrams would be rejected for minutes. An operator would have to do so too.

        Others reject all numbers that they have received from its clone. The node's own numbers are lower. If
        it knows no other node, it sends little, and takes long to reach higher ones.
        """
        for place, process in self.running.items():
            node = process.node
            is_alone = node.node_id == node_id and len(node.state.live) == 1
            if is_alone and process.is_up and node._outbox.number < clone.node._outbox.number:
                self.simulation.crash(process, silent=True)
                self.start(place)

    def _rest_seconds(self) -> float:
        """How long it may take to come to rest, in true time. Clocks that are slow or put back add to it."""
        rates = [process.clock.rate for process in self.running.values()]
        behind = max(self._behind.values(), default=0.0)
        return (rest_seconds(CONFIG, self.places) + behind) / min(rates, default=1.0)

    def _unkept(self) -> list[str]:
        return self.checks.unkept(self.running.values())

    def _missing(self) -> list[str]:
        return self.checks.missing(self.running.values())
