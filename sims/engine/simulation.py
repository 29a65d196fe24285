"""Runs real nodes on a simulated network in virtual time.

The same seed sends the same datagrams at the same virtual times, on every machine and with any
`PYTHONHASHSEED`. So all random numbers must come from generators that are made from the seed, and nothing may
read a real clock.

A process takes turns, as on a real socket. In a turn it gives all waiting datagrams to its node, runs the
node's timers, and sends what the node has to send. Then it sleeps until the node's next deadline or datagram.
A turn costs processor time (`Cost`). The next turn begins only after that.
"""

from __future__ import annotations

import random
import struct
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from hashlib import blake2b

from gossipgroups.config import Config
from gossipgroups.protocol.groups.rules import Command
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import KeyRing
from gossipgroups.protocol.node import LONGEST_LAG, Node
from gossipgroups.protocol.swim.parts import Part
from gossipgroups.protocol.wire.seal import make_seal
from gossipgroups.testing.connections import Tcp
from gossipgroups.testing.medium import BUFFER_BYTES, REFUSAL_BYTES, Line, Medium
from gossipgroups.testing.translation import Translation
from gossipgroups.transport.udp.interface import QUOTED
from sims.engine.clock import Clock
from sims.engine.process import Cost, Process
from sims.engine.scheduler import Agenda
from sims.engine.watching import Watcher, takers

BASE_PORT = 1000
JOIN_TIMEOUT = 5.0
"""Seconds after which a process runs without its seeds, like a coordinator with `start_alone`."""
CLUSTER = "simulated"
LAGS = (0.0, 0.0, 0.01, LONGEST_LAG)
"""Lags of a thread, in seconds."""

_stamp = struct.Struct("<dIH").pack


def host_of(place: int) -> str:
    """The IP address of the machine with this number (0, 1, …)."""
    number = place + 1
    return f"10.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}"


def address_of(place: int, port: int = BASE_PORT) -> Address:
    """The address of the first process on the machine with this number."""
    return Address(host_of(place), port)


class Simulation(Agenda):
    """A network with its processes. Times are in virtual seconds from 0."""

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
        """Random numbers for scenarios. The network and each node have generators of their own."""
        self.config = config
        self.cost = cost
        self.keys = keys
        self.slack = slack
        """Seconds by which nodes may wake up late. Nodes that share a thread do so to wake up together. Each
        turn is then told another lag, as that thread may be busy."""
        self._lags = random.Random(f"lags {seed}")
        self._salts = random.Random(f"salts {seed}")
        self.medium = Medium(random.Random(self.random.getrandbits(64)), line)
        self.translation = Translation()
        self.processes: dict[Address, Process] = {}
        """All running processes, by address."""
        self.silent: set[str] = set()
        """IP addresses of machines that do not report closed ports, as if the machine were gone."""
        self.rejecting: set[str] = set()
        """IP addresses of machines whose firewall reports all UDP ports as closed to others."""
        self.tcp = Tcp(self.medium, self.silent, lambda: self.now, lambda time, _, act: self.at(time, act))
        self.tally: Counter[str] = Counter()
        """Counts what was done to processes and the network, and effects such as a full socket buffer."""
        self.jumped = 0.0
        """The sum of all seconds by which clocks have jumped forward."""
        self.sent = 0
        self.sent_bytes = 0
        self._started = 0
        self._hash = blake2b(digest_size=16)
        self._last_on: dict[tuple[str, str], int] = {}
        self._watchers = list(watchers)
        self._closely = any(each.closely for each in watchers)
        self._called_takers = takers(watchers, "called")
        self._received_takers = takers(watchers, "received")
        self._taken_takers = takers(watchers, "taken")
        self._sent_takers = takers(watchers, "sent")
        for each in watchers:
            each.began(self)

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
        )
        process = self.adopt(node, address, clock, buffer_bytes=buffer_bytes)
        self.did("start", process)
        node.seek(tuple(seeds), clock.read(self.now))
        self.after(JOIN_TIMEOUT, node.finish_startup)
        self._called(process)
        return process

    def adopt(
        self, node: Node, address: Address, clock: Clock, *, buffer_bytes: int = BUFFER_BYTES
    ) -> Process:
        """Run a node that was made elsewhere, on a free address. The node itself may assume another one."""
        if address in self.processes:
            raise ValueError(f"{address} is in use by {self.processes[address].name}")
        self._started += 1
        process = Process(self._started, node, address, clock, self.cost, buffer_bytes=buffer_bytes)
        if node.state.own.listener is not None:
            connections = self.tcp.open(address, random.Random(f"tcp {self.seed} {self._started}"))
            connections.use(lambda: self._wake(process, self.now))
            process.connections = connections
        self._place(process)
        for each in self._watchers:
            each.started(process)
        self._wake(process, self.now)
        return process

    def submit(self, process: Process, command: Command) -> int:
        """Submit an operation to a node. Returns its number, which its outcomes carry too."""
        number = process.node.submit(command, process.clock.read(self.now))
        process.operations[number] = command
        for each in self._watchers:
            each.did("submit", process, str(command))
        self._called(process)
        self._wake(process, self.now)
        return number

    def seek(self, process: Process, seeds: Iterable[Address]) -> None:
        """Let a node look for other nodes at these addresses from now on."""
        process.node.seek(tuple(seeds), process.clock.read(self.now))
        self._wake(process, self.now)

    def move(self, process: Process, address: Address, *, noticed_after: float = 0.0) -> None:
        """Give a process another address. Its node learns of that after `noticed_after` seconds."""
        self.did("move", process, str(address))
        self.tcp.move(process.address, address)
        del self.processes[process.address]
        process.address = address
        self._place(process)
        if noticed_after:
            self.after(noticed_after, self._notice_move, process, noticed_after)
        else:
            self._notice_move(process)

    def _notice_move(self, process: Process, again_after: float = 0.0) -> None:
        if process.paused:
            self.after(again_after, self._notice_move, process, again_after)
        elif process.running:
            process.node.move(process.address, process.clock.read(self.now))
            self._called(process)
            self._wake(process, self.now)

    def translate(self, host: str) -> None:
        """Put a machine behind a router. Its datagrams then come from other ports than its own."""
        self.did("translate", None, host)
        ports = [address.port for address in self.processes if address.host == host]
        self.translation.add(host, host, {port: port for port in ports})

    def forget_ports(self) -> None:
        """Restart all routers. From now on, datagrams from machines behind them come from new ports."""
        self.did("forget ports")
        self.translation.forget_ports()

    def _place(self, process: Process) -> None:
        address = process.address
        self.processes[address] = process
        self.silent.discard(address.host)
        if self.translation.includes(address.host):
            self.translation.add(address.host, address.host, {address.port: address.port})

    def crash(self, process: Process, *, silent: bool = False) -> None:
        """End a process without a leave. `silent`: its machine is gone too, and reports no closed port."""
        self._end(process, silent=silent)
        self.did("crash silent" if silent else "crash", process)
        if silent:
            self.silent.add(process.host)

    def stop(self, process: Process) -> None:
        """Stop a process gracefully. It ends when all live nodes know of it, or after `leave_timeout`."""
        if process.is_up:
            self.did("stop", process)
            process.give_up_at = self.now + process.node.config.leave_timeout
            process.node.leave(process.clock.read(self.now))
            self._called(process)
            self._wake(process, self.now)

    def pause(self, process: Process) -> None:
        """Suspend a process. Datagrams to it wait in its socket's buffer, and are lost when that is full."""
        if not process.paused:
            self.did("pause", process)
            process.paused = True
            process.turn_at = float("inf")

    def resume(self, process: Process) -> None:
        """Let a suspended process go on."""
        if process.paused:
            self.did("resume", process)
            process.paused = False
            self._wake(process, self.now)

    def block(self, process: Process) -> None:
        """Block the socket of a process. Nothing is read or sent, but the node's timers go on."""
        if not process.blocked:
            self.did("block", process)
            process.blocked = True

    def unblock(self, process: Process) -> None:
        """Unblock a socket. What the node has sent meanwhile leaves now, and waiting datagrams are read."""
        if process.blocked:
            self.did("unblock", process)
            process.blocked = False
            held, process.held = process.held, []
            for datagram, target in held:
                self._send(process, datagram, target, self.now)
            self._wake(process, self.now)

    def slow(self, process: Process, share: float) -> None:
        """Give a process this share of a processor from now on."""
        self.did("slow" if share < process.share else "quick", process, f"{share:g}")
        process.share = share

    def jump(self, process: Process, seconds: float) -> None:
        """Put the clock of a process forward by so many seconds, or back if they are negative."""
        self.did("jump", process, f"{seconds:+g}")
        process.clock.jump(seconds)
        self.jumped += max(0.0, seconds)
        self._wake(process, self.now)

    def skew(self, process: Process, rate: float) -> None:
        """Let the clock of a process run at this rate from now on. A rate of 2 is twice as fast."""
        self.did("skew", process, f"{rate:g}")
        process.clock.run(rate, self.now)
        self._wake(process, self.now)

    def did(self, what: str, process: Process | None = None, detail: str = "") -> None:
        """Count something that was done to a process or to the network, and tell the watchers."""
        self.tally[what] += 1
        for each in self._watchers:
            each.did(what, process, detail)

    # Datagrams on their way.

    def lose_in_flight(self, count: int) -> None:
        """Lose the `count` datagrams that would arrive next."""
        doomed = self.next_of(self._deliver, count)
        self.cancel(doomed)
        self.tally["lost in flight"] += len(doomed)

    def repeat_in_flight(self, count: int) -> None:
        """Let the `count` datagrams that arrive next arrive a second time, up to a second later."""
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
        for each in self._sent_takers:
            each.sent(process, datagram, target, arrivals)
        source = process.address
        if self.translation:
            source = self.translation.source(source, target, at)
        for arrival in arrivals:
            self.at(arrival, self._deliver, self.sent, datagram, source, target)

    def _deliver(self, number: int, datagram: bytes, source: Address, target: Address) -> None:
        line = (source.host, target.host)
        last = self._last_on.get(line, 0)
        if number < last:
            self.tally["overtaken"] += 1
        else:
            self._last_on[line] = number
        self.arrive(datagram, source, target)

    def arrive(self, datagram: bytes, source: Address, target: Address) -> None:
        """Deliver a datagram now. The source address may be forged."""
        process = self._reached(source, target)
        if process is not None and (target.host not in self.rejecting or source.host == target.host):
            if not process.take(datagram, source):
                self.tally["overflow"] += 1
            elif not process.blocked:
                self._wake(process, self.now)
        elif target.host not in self.silent and self.medium.may_refuse(target.host, source.host, self.now):
            for arrival in self.medium.carry(target, source, REFUSAL_BYTES, self.now):
                self.at(arrival, self._refuse, source, target, datagram[:QUOTED])

    def _reached(self, source: Address, target: Address) -> Process | None:
        """The process that receives what `source` sends to `target`, if there is one."""
        if self.translation:
            destination = self.translation.destination(source, target, self.now)
            return None if destination is None else self.processes.get(destination)
        return self.processes.get(target)

    def _refuse(self, source: Address, target: Address, quoted: bytes) -> None:
        process = self._reached(target, source)
        if process is not None:
            self.tally["port refused"] += 1
            process.refusals.append((target, quoted))
            self._wake(process, self.now)

    # Turns.

    def _turn(self, process: Process) -> None:
        if process.turn_at != self.now:
            return  # the wake-up was moved to another time
        node, now = process.node, process.clock.read(self.now)
        process.turn_at = float("inf")
        inbox, refusals = process.read(), process.refusals
        for datagram, source in inbox:
            for each in self._received_takers:
                each.received(process, datagram, source)
            reason = node.receive(datagram, source, now)
            for each in self._taken_takers:
                each.taken(process, datagram, source, reason)
            if self._closely:
                self._called(process)
        if refusals:
            process.refusals = []
            for address, quoted in refusals:
                node.refused(address, quoted, now)
                if self._closely:
                    self._called(process)
        if process.connections is not None:
            for attempt, change in process.connections.changes():
                node.connection_changed(attempt, change, now)
        node.tick(now, self._lags.choice(LAGS) if self.slack else 0.0)
        self._called(process)
        datagrams = node.datagrams(now)
        if process.connections is not None:
            process.connections.hold(node.connections)
        cost = process.cost
        spent = cost.turn + len(inbox) * cost.received + len(datagrams) * cost.sent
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

    def _end(self, process: Process, *, silent: bool = False) -> None:
        if process.connections is not None:
            process.connections.close(silent=silent)
        del self.processes[process.address]
        process.running = False
        process.turn_at = float("inf")

    def _called(self, process: Process) -> None:
        events, outcomes = process.node.events(), process.node.outcomes()
        for each in self._called_takers:
            each.called(process, events, outcomes)

    def _wake(self, process: Process, at: float) -> None:
        at = max(at, self.now, process.busy_until)
        if at < process.turn_at and not process.paused and process.running:
            process.turn_at = at
            self.at(at, self._turn, process)
