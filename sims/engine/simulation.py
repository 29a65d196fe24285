"""Runs real nodes on a simulated network in virtual time.

A seed produces the same datagrams at the same virtual times on every machine and with any `PYTHONHASHSEED`.
Every RNG must therefore derive from the seed, and nothing may read a real clock.

A process runs in turns, as it does on a real socket: it feeds the buffered datagrams to its node, fires the
node's timers and sends the output. It then sleeps until the next deadline or datagram. Each turn consumes CPU
time (`Cost`), which delays the next one.
"""

import random
import struct
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from hashlib import blake2b

from gossipgroups.config import Config
from gossipgroups.events import Event
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.groups.rules import Command
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import KeyRing
from gossipgroups.protocol.messaging.answerer import Incoming
from gossipgroups.protocol.messaging.call import GroupAsk
from gossipgroups.protocol.node import MAX_LAG, Node
from gossipgroups.protocol.swim.parts import Part
from gossipgroups.protocol.wire.seal import make_seal
from gossipgroups.testing.connections import SimulatedConnections, Tcp
from gossipgroups.testing.medium import BUFFER_BYTES, REFUSAL_BYTES, Line, Medium
from gossipgroups.testing.translation import Translation
from gossipgroups.transport.udp.interface import QUOTED
from sims.engine.clock import Clock
from sims.engine.process import Cost, Process
from sims.engine.scheduler import Scheduler

BASE_PORT = 1000
JOIN_TIMEOUT = 5.0
"""Seconds after which a process stops waiting for its seeds, like a coordinator with `start_alone`."""
CLUSTER = "simulated"
LAGS = (0.0, 0.0, 0.01, MAX_LAG)
"""Event loop lags to sample from, in seconds."""

_stamp = struct.Struct("<dIH").pack


def host_of(place: int) -> str:
    """Return the IP address of the host with this zero-based index."""
    number = place + 1
    return f"10.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}"


def address_of(place: int, port: int = BASE_PORT) -> Address:
    """Return the address of a process on the host with this index."""
    return Address(host_of(place), port)


class Watcher:
    """Base class for read-only observers of a simulation. Override the hooks that you need."""

    closely = False
    """Whether to invoke `called` after every received datagram, and not only once per turn."""

    def began(self, simulation: Simulation) -> None:
        """Handle the start of the simulation."""

    def started(self, process: Process) -> None:
        """Handle a new process, before the first call to its node."""

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        """Handle the events and outcomes that a call to a node produced."""

    def received(self, process: Process, datagram: bytes, source: Address) -> None:
        """Handle a datagram just before the node receives it."""

    def taken(self, process: Process, datagram: bytes, source: Address, reason: str | None) -> None:
        """Handle a processed datagram. `reason` says why it was dropped, or is `None` if it was accepted."""

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        """Handle a sent datagram. `arrivals` lists its arrival times, and is empty if it is lost."""

    def turned(self, process: Process) -> None:
        """Handle the end of a turn. The node's messenger may now have requests and finished calls."""

    def did(self, what: str, process: Process | None, detail: str = "") -> None:
        """Handle an action on a process (crash, pause, …) or on the network."""


def _overriding(watchers: Sequence[Watcher], name: str) -> list[Watcher]:
    """Return the watchers that override a hook, so that hot paths can skip the rest."""
    return [watcher for watcher in watchers if getattr(type(watcher), name) is not getattr(Watcher, name)]


class Simulation(Scheduler):
    """A simulated network and its processes. Times are virtual seconds since the start."""

    def __init__(
        self,
        seed: int,
        config: Config = Config.lan(),
        *,
        line: Line = Line(),
        cost: Cost = Cost(),
        keys: KeyRing | None = None,
        slack: float = 0.0,
        watchers: Sequence[Watcher] = (),
    ) -> None:
        super().__init__()
        self.seed = seed
        self.random = random.Random(seed)
        """The RNG for scenarios. The network and each node have their own."""
        self.config = config
        self.cost = cost
        self.keys = keys
        self.slack = slack
        """Timer slack in seconds, which nodes that share a thread use to coalesce wake-ups. If it is set,
        each turn also gets a random lag to model a busy thread.
        """
        self._lags = random.Random(f"lags {seed}")
        self._salts = random.Random(f"salts {seed}")
        self.medium = Medium(random.Random(self.random.getrandbits(64)), line)
        self.translation = Translation()
        self.processes: dict[Address, Process] = {}
        """All running processes, by address."""
        self.silent: set[str] = set()
        """Hosts that send no ICMP errors, as if they were down."""
        self.rejecting: set[str] = set()
        """Hosts whose firewall rejects all incoming UDP with "port unreachable"."""
        self.tcp = Tcp(self.medium, self.silent, lambda: self.now, lambda time, _, act: self.at(time, act))
        self.tally: Counter[str] = Counter()
        """Counts of injected faults, other actions, and effects such as buffer overflows."""
        self.join_timeout = JOIN_TIMEOUT
        self.jumped = 0.0
        """The total of all forward clock jumps, in seconds."""
        self.sent = 0
        self.sent_bytes = 0
        self._started = 0
        self._hash = blake2b(digest_size=16)
        self._last_delivered: dict[tuple[str, str], int] = {}
        self._watchers: list[Watcher] = []
        self.watch(*watchers)

    def watch(self, *added: Watcher) -> None:
        """Add watchers. They miss the processes that have already started."""
        watchers = self._watchers = [*self._watchers, *added]
        self._per_datagram = any(watcher.closely for watcher in watchers)
        self._on_called = _overriding(watchers, "called")
        self._on_received = _overriding(watchers, "received")
        self._on_taken = _overriding(watchers, "taken")
        self._on_sent = _overriding(watchers, "sent")
        self._on_turned = _overriding(watchers, "turned")
        for watcher in added:
            watcher.began(self)

    @property
    def trace_hash(self) -> str:
        """A hash of all datagrams sent so far, with their senders, receivers and times."""
        return self._hash.hexdigest()

    # Processes.

    def start(
        self,
        address: Address,
        name: str | None = None,
        *,
        seeds: Iterable[Address] = (),
        config: Config | None = None,
        omit: Collection[Part] = (),
        clock: Clock | None = None,
        buffer_bytes: int = BUFFER_BYTES,
    ) -> Process:
        """Start a process on a free address. Without a `name`, its node is named after the IP address."""
        clock = clock or Clock(self.random.random() * 100, since=self.now)
        node = Node(
            name=name or address.host,
            address=address,
            seal=make_seal(CLUSTER, self.keys, self._salts.randbytes),
            config=config or self.config,
            random=random.Random(self.random.getrandbits(64)),
            now=clock.read(self.now),
            omit=omit,
            listener_port=address.port if (config or self.config).connections else 0,
            is_listener_marked=SimulatedConnections.is_marked,
        )
        process = self.adopt(node, address, clock, buffer_bytes=buffer_bytes)
        self.did("start", process)
        node.seek(tuple(seeds), clock.read(self.now))
        self.after(self.join_timeout, node.finish_startup)
        self._called(process)
        return process

    def adopt(
        self, node: Node, address: Address, clock: Clock, *, buffer_bytes: int = BUFFER_BYTES
    ) -> Process:
        """Run an existing node on a free address, which may differ from the one it advertises."""
        if address in self.processes:
            raise ValueError(f"{address} is in use by {self.processes[address].name}")
        self._started += 1
        process = Process(self._started, node, address, clock, self.cost, buffer_bytes=buffer_bytes)
        if node.state.own.listener is not None:
            connections = self.tcp.open(address, random.Random(f"tcp {self.seed} {self._started}"))
            connections.call_on_change(lambda: self._wake(process, self.now))
            process.connections = connections
        self._register(process)
        for watcher in self._watchers:
            watcher.started(process)
        self._wake(process, self.now)
        return process

    def submit(self, process: Process, command: Command) -> int:
        """Submit an operation to a node, and return the number that identifies its outcomes."""
        number = process.node.submit(command, process.clock.read(self.now))
        process.operations[number] = command
        for watcher in self._watchers:
            watcher.did("submit", process, str(command))
        self._called(process)
        self._wake(process, self.now)
        return number

    def ask(self, process: Process, call: GroupAsk, to: Iterable[str] | None = None) -> None:
        """Start a call to the members of a group, by default all. Raises `GroupNotCreated`."""
        process.node.messenger.ask(call, to, process.clock.read(self.now))
        self.did("ask", process, f"{call.group} {call.topic}")
        self._wake(process, self.now)

    def reply(self, process: Process, request: Incoming, status: int, value: bytes = b"") -> None:
        """Answer a request from the node's `messenger.take_incoming`."""
        process.node.messenger.reply(request, status, value)
        self._wake(process, self.now)

    def seek(self, process: Process, seeds: Iterable[Address]) -> None:
        """Replace a node's seed addresses."""
        process.node.seek(tuple(seeds), process.clock.read(self.now))
        self._wake(process, self.now)

    def move(self, process: Process, address: Address, *, noticed_after: float = 0.0) -> None:
        """Change a process's address. Its node detects the change after `noticed_after` seconds."""
        self.did("move", process, str(address))
        self.tcp.move(process.address, address)
        del self.processes[process.address]
        process.address = address
        self._register(process)
        if noticed_after:
            self.after(noticed_after, self._notice_move, process, noticed_after)
        else:
            self._notice_move(process)

    def _notice_move(self, process: Process, retry_delay: float = 0.0) -> None:
        if process.paused:
            self.after(retry_delay, self._notice_move, process, retry_delay)
        elif process.running:
            process.node.move(process.address, process.clock.read(self.now))
            self._called(process)
            self._wake(process, self.now)

    def translate(self, host: str) -> None:
        """Put a host behind a NAT, which rewrites the source ports of its datagrams."""
        self.did("translate", None, host)
        ports = [address.port for address in self.processes if address.host == host]
        self.translation.add(host, host, {port: port for port in ports})

    def forget_ports(self) -> None:
        """Flush all NAT mappings, so that hosts behind a NAT get new source ports."""
        self.did("forget ports")
        self.translation.forget_ports()

    def _register(self, process: Process) -> None:
        address = process.address
        self.processes[address] = process
        self.silent.discard(address.host)
        if self.translation.includes(address.host):
            self.translation.add(address.host, address.host, {address.port: address.port})

    def crash(self, process: Process, *, silent: bool = False) -> None:
        """Kill a process. If `silent`, its host goes down too and sends no ICMP errors."""
        self._end(process, silent=silent)
        self.did("crash silent" if silent else "crash", process)
        if silent:
            self.silent.add(process.host)

    def stop(self, process: Process) -> None:
        """Stop a process gracefully. It exits once all live nodes acknowledge, or after `leave_timeout`."""
        if process.is_up:
            self.did("stop", process)
            process.give_up_at = self.now + process.node.config.leave_timeout
            process.node.leave(process.clock.read(self.now))
            self._called(process)
            self._wake(process, self.now)

    def pause(self, process: Process, *, busy: bool = False) -> None:
        """Suspend a process. Incoming datagrams are buffered until its receive buffer overflows.

        If `busy`, its kernel still accepts connections, as when a call holds the GIL.
        """
        if not process.paused:
            self.did("busy" if busy else "pause", process)
            if process.connections is not None:
                process.connections.is_frozen = not busy
            process.paused = True
            process.turn_at = float("inf")

    def suspend(self, process: Process) -> None:
        """Pause a process and stop its clock, as Linux does while a machine sleeps."""
        if not process.paused:
            self.pause(process)
            self.did("suspend", process)
            process.suspended_at = self.now

    def resume(self, process: Process) -> None:
        """Resume a paused or suspended process."""
        if process.paused:
            self.did("resume", process)
            if process.suspended_at is not None:
                process.clock.jump((process.suspended_at - self.now) * process.clock.rate)
                process.suspended_at = None
            process.paused = False
            if process.connections is not None:
                process.connections.is_frozen = False
            self._wake(process, self.now)

    def block(self, process: Process) -> None:
        """Block all I/O on a process's socket while the node's timers keep running."""
        if not process.blocked:
            self.did("block", process)
            process.blocked = True

    def unblock(self, process: Process) -> None:
        """Unblock a socket, flushing the datagrams queued in both directions."""
        if process.blocked:
            self.did("unblock", process)
            process.blocked = False
            queued, process.held = process.held, []
            for datagram, target in queued:
                self._send(process, datagram, target, self.now)
            self._wake(process, self.now)

    def slow(self, process: Process, share: float) -> None:
        """Limit a process to this fraction of a core."""
        self.did("slow" if share < process.share else "quick", process, f"{share:g}")
        process.share = share

    def jump(self, process: Process, seconds: float) -> None:
        """Step a process's clock by `seconds`, which may be negative."""
        self.did("jump", process, f"{seconds:+g}")
        process.clock.jump(seconds)
        self.jumped += max(0.0, seconds)
        self._wake(process, self.now)

    def skew(self, process: Process, rate: float) -> None:
        """Change the rate of a process's clock. A rate of 2 is twice as fast."""
        self.did("skew", process, f"{rate:g}")
        process.clock.run(rate, self.now)
        self._wake(process, self.now)

    def did(self, what: str, process: Process | None = None, detail: str = "") -> None:
        """Count an action on a process or the network, and notify the watchers."""
        self.tally[what] += 1
        for watcher in self._watchers:
            watcher.did(what, process, detail)

    # Datagrams in flight.

    def lose_in_flight(self, count: int) -> None:
        """Drop the next `count` datagrams that are due to arrive."""
        deliveries = self.next_of(self._deliver, count)
        self.cancel(deliveries)
        self.tally["lost in flight"] += len(deliveries)

    def repeat_in_flight(self, count: int) -> None:
        """Duplicate the next `count` datagrams, delivering each copy up to a second later."""
        for time, _, deliver, arguments in self.next_of(self._deliver, count):
            self.tally["repeated in flight"] += 1
            self.at(time + self.random.random(), deliver, *arguments)

    def _send(self, process: Process, datagram: bytes, target: Address, at: float) -> None:
        arrivals = self.medium.carry(process.address, target, len(datagram), at)
        self.sent += 1
        self.sent_bytes += len(datagram)
        self._hash.update(_stamp(at, process.number, target.port))
        self._hash.update(target.host.encode())
        self._hash.update(datagram)
        for watcher in self._on_sent:
            watcher.sent(process, datagram, target, arrivals)
        source = process.address
        if self.translation:
            source = self.translation.source(source, target, at)
        for arrival in arrivals:
            self.at(arrival, self._deliver, self.sent, datagram, source, target)

    def _deliver(self, number: int, datagram: bytes, source: Address, target: Address) -> None:
        link = (source.host, target.host)
        last = self._last_delivered.get(link, 0)
        if number < last:
            self.tally["overtaken"] += 1
        else:
            self._last_delivered[link] = number
        self.arrive(datagram, source, target)

    def arrive(self, datagram: bytes, source: Address, target: Address) -> None:
        """Deliver a datagram now. The source address may be forged."""
        process = self._receiver(source, target)
        if process is not None and (target.host not in self.rejecting or source.host == target.host):
            if not process.take(datagram, source):
                self.tally["overflow"] += 1
            elif not process.blocked:
                self._wake(process, self.now)
        elif target.host not in self.silent and self.medium.may_refuse(target.host, source.host, self.now):
            for arrival in self.medium.carry(target, source, REFUSAL_BYTES, self.now):
                self.at(arrival, self._refuse, source, target, datagram[:QUOTED])

    def _receiver(self, source: Address, target: Address) -> Process | None:
        if self.translation:
            destination = self.translation.destination(source, target, self.now)
            return None if destination is None else self.processes.get(destination)
        return self.processes.get(target)

    def _refuse(self, source: Address, target: Address, quoted: bytes) -> None:
        process = self._receiver(target, source)
        if process is not None:
            self.tally["port refused"] += 1
            process.refusals.append((target, quoted))
            self._wake(process, self.now)

    # Turns.

    def _turn(self, process: Process) -> None:
        if process.turn_at != self.now:
            return  # the wake-up was rescheduled
        node, now = process.node, process.clock.read(self.now)
        process.turn_at = float("inf")
        node.note_wall_time(self.now, now)
        changes = node.state.replica.changes
        inbox, refusals = process.read(), process.refusals
        for datagram, source in inbox:
            for watcher in self._on_received:
                watcher.received(process, datagram, source)
            reason = node.receive(datagram, source, now)
            for watcher in self._on_taken:
                watcher.taken(process, datagram, source, reason)
            if self._per_datagram:
                self._called(process)
        if refusals:
            process.refusals = []
            for address, quoted in refusals:
                node.refused(address, quoted, now)
                if self._per_datagram:
                    self._called(process)
        if process.connections is not None:
            for attempt, change in process.connections.changes():
                node.connection_changed(attempt, change, now)
        node.tick(now, self._lag())
        self._called(process)
        digest = node.state.replica.digest
        datagrams = node.datagrams(now)
        if node.state.replica.digest != digest:
            # Its acknowledgement bitmaps would be sent for a view that they do not describe.
            raise AssertionError(f"{process.name} changed its state while sending")
        if process.connections is not None:
            process.connections.maintain(node.connections)
        cost = process.cost
        spent = cost.turn + len(inbox) * cost.received + len(datagrams) * cost.sent
        if merged := node.state.replica.changes - changes:
            spent += merged * cost.merged + len(node.state.live) * cost.published
        done = process.busy_until = self.now + spent / process.share
        if process.blocked:
            process.held += datagrams
        else:
            for datagram, target in datagrams:
                self._send(process, datagram, target, done)
        stop_at = process.give_up_at
        if stop_at is not None and (node.departed or self.now >= stop_at):
            self._end(process)
            self.did("stopped, told" if node.departed else "stopped, not told", process)
            return
        deadline = process.clock.when(node.next_deadline(self.slack))
        self._wake(process, deadline if stop_at is None else min(deadline, stop_at))
        for watcher in self._on_turned:
            watcher.turned(process)

    def _lag(self) -> float:
        return self._lags.choice(LAGS) if self.slack else 0.0

    def _end(self, process: Process, *, silent: bool = False) -> None:
        if process.connections is not None:
            process.connections.close(silent=silent)
        del self.processes[process.address]
        process.running = False
        process.turn_at = float("inf")

    def _called(self, process: Process) -> None:
        events, outcomes = process.node.events(), process.node.outcomes()
        for watcher in self._on_called:
            watcher.called(process, events, outcomes)

    def _wake(self, process: Process, at: float) -> None:
        at = max(at, self.now, process.busy_until)
        if at < process.turn_at and not process.paused and process.running:
            process.turn_at = at
            self.at(at, self._turn, process)
