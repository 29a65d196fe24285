"""A simulated network attacker that has no keys, but can capture and inject datagrams.

It captures a random fraction of all datagrams, including lost ones. It can spoof any source address, and is
unaffected by cuts and partitions. `ATTACKS` lists everything that it can do.

It does not capture datagrams from clones: replayed from the original's address, they would be
indistinguishable from the original's own.
"""

import random
from collections import deque
from collections.abc import Callable, Sequence

from gossipgroups.protocol.ids import NODE_ID_BYTES, WILDCARD_ID, Address, NodeId
from gossipgroups.protocol.keys import KEY_ID_BYTES, Key, KeyRing
from gossipgroups.protocol.wire.codec import pack_payload, pack_section
from gossipgroups.protocol.wire.header import Header
from gossipgroups.protocol.wire.messages import NO_COOKIE, Ping, Proof, Section
from gossipgroups.protocol.wire.seal import SEALED, TAG_BYTES, make_seal
from sims.engine import Process, Simulation, Watcher, address_of
from sims.engine.simulation import CLUSTER
from sims.invariants.outsiders import Outsiders

ATTACKER_ADDRESSES = tuple(address_of(60_000 + number) for number in range(4))
"""The attacker's own addresses. Half of these hosts send ICMP "port unreachable" errors."""
MAX_CAPTURED = 4096
"""Capture buffer size, in datagrams. The oldest are evicted first."""
RECENT_WINDOW = 16
"""Half of all attacks pick from this many recent datagrams, so that a copy can overtake the original."""

Injection = tuple[bytes, Address, Address]
"""A datagram, its possibly spoofed source, and its target."""


def _is_discovery_ping(datagram: bytes) -> bool:
    """Return whether a datagram's plaintext header addresses it to any node."""
    offset = 1 + (KEY_ID_BYTES if datagram[0] == SEALED else TAG_BYTES)
    return datagram[offset + NODE_ID_BYTES : offset + 2 * NODE_ID_BYTES] == WILDCARD_ID


class Attacker(Watcher):
    """Captures a fraction of all datagrams, and injects datagrams on request."""

    def __init__(self, seed: int, fraction: float, outsiders: Outsiders) -> None:
        self._rng = random.Random(f"stranger {seed}")
        self._fraction = fraction
        self._outsiders = outsiders
        outsiders.update(dict.fromkeys(ATTACKER_ADDRESSES, "stranger"))
        self._recorded: deque[Injection] = deque(maxlen=MAX_CAPTURED)
        self._discovery_pings: deque[Injection] = deque(maxlen=RECENT_WINDOW)
        """Recently captured discovery pings."""
        self._known: dict[Address, None] = {}
        self._generation = 0
        self._simulation: Simulation

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation
        simulation.silent.update(own_address.host for own_address in ATTACKER_ADDRESSES[::2])
        key = KeyRing([Key(self._rng.randbytes(32))])
        self._seals = [make_seal(CLUSTER, ring, self._rng.randbytes) for ring in (None, key)]

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        if self._fraction and process.address not in self._outsiders and self._rng.random() < self._fraction:
            self._recorded.append((datagram, process.address, target))
            if _is_discovery_ping(datagram):
                self._discovery_pings.append(self._recorded[-1])
            self._known[process.address] = self._known[target] = None

    def inject(self, kind: str, count: int, seconds: float) -> None:
        """Inject `count` datagrams of one kind at random times within the next `seconds`."""
        for _ in range(count):
            self._simulation.after(
                self._rng.random() * seconds, self._send, ATTACKS[kind], kind, self._generation
            )

    def stop(self) -> None:
        """Cancel all pending injections, keeping the captured datagrams."""
        self._generation += 1

    def _send(self, attack: Callable[[Attacker], Injection], kind: str, generation: int) -> None:
        if generation == self._generation and self._recorded:
            datagram, source, target = attack(self)
            self._simulation.tally[kind] += 1
            self._simulation.arrive(datagram, source, target)

    # Attacks.

    def recorded(self) -> Injection:
        """Pick a captured datagram, restricted to recent ones half of the time."""
        recorded = self._recorded
        first = max(0, len(recorded) - RECENT_WINDOW) if self._rng.random() < 0.5 else 0
        return recorded[self._rng.randrange(first, len(recorded))]

    def node_address(self) -> Address:
        """Pick a node address that appears in a captured datagram."""
        return self._rng.choice(list(self._known))

    def own_address(self) -> Address:
        """Pick one of the attacker's own addresses."""
        return self._rng.choice(ATTACKER_ADDRESSES)

    def any_address(self) -> Address:
        """Pick either a node's address or one of the attacker's."""
        return self.node_address() if self._rng.random() < 0.5 else self.own_address()

    def replay_from_own_address(self) -> Injection:
        """Replay a datagram from one of the attacker's own addresses."""
        datagram, _, target = self.recorded()
        return datagram, self.own_address(), target

    def replay_spoofed(self) -> Injection:
        """Replay a datagram with a random node's address as its source."""
        datagram, _, target = self.recorded()
        return datagram, self.node_address(), target

    def replay_redirected(self) -> Injection:
        """Replay a datagram to a random node."""
        datagram, source, _ = self.recorded()
        return datagram, source, self.node_address()

    def reflect(self) -> Injection:
        """Reflect a datagram back to its sender."""
        # Favour discovery pings, whose echo may make the sender mistake the pinged address for its own.
        pings = self._discovery_pings if self._discovery_pings and self._rng.random() < 0.5 else None
        captured = self.recorded() if pings is None else self._rng.choice(pings)
        datagram, source, target = captured
        return datagram, target, source

    def corrupt(self) -> Injection:
        """Corrupt a datagram by flipping a bit, truncating it, or inserting or overwriting bytes."""
        datagram, source, target = self.recorded()
        rng, mutated = self._rng, bytearray(datagram)
        offset = rng.randrange(len(mutated))
        match rng.randrange(4):
            case 0:
                mutated[offset] ^= 1 << rng.randrange(8)
            case 1:
                del mutated[offset:]
            case 2:
                mutated[offset:offset] = rng.randbytes(rng.randint(1, 40))
            case _:
                mutated[offset:] = rng.randbytes(len(mutated) - offset)
        if bytes(mutated) == datagram:
            mutated[offset] ^= 1
        return bytes(mutated), self._rng.choice((source, self.own_address())), target

    def forge(self) -> Injection:
        """Generate random bytes, or a discovery ping encrypted with the wrong key."""
        if self._rng.random() < 0.5:
            datagram = self._rng.randbytes(self._rng.choice((0, 1, 30, 60, 400, 1400, 1500)))
        else:
            datagram = self._discovery_ping(1)
        return datagram, self.any_address(), self.node_address()

    def scan(self) -> Injection:
        """Generate a discovery ping, which an unencrypted cluster accepts from any sender."""
        return self._discovery_ping(0), self.own_address(), self.node_address()

    def scan_spoofed(self) -> Injection:
        """Generate a discovery ping with a random node's address as its source."""
        return self._discovery_ping(0), self.node_address(), self.node_address()

    def _discovery_ping(self, seal: int) -> bytes:
        rng = self._rng
        header = Header(NodeId(rng.randbytes(NODE_ID_BYTES)), WILDCARD_ID, rng.randint(1, 1000)).pack()
        # A minimal ping without a proof is smaller than its reply, which tests for amplification.
        small = rng.random() < 0.5
        ping = Ping(1, 0, 0) if small else Ping(rng.getrandbits(32), rng.getrandbits(64), 2**48 - 1)
        sections: list[Section] = [ping] if small else [Proof(NO_COOKIE), ping]
        return self._seals[seal].seal(header, pack_payload([pack_section(section) for section in sections]))


ATTACKS: dict[str, Callable[[Attacker], Injection]] = {
    "send again": Attacker.recorded,
    "send again from elsewhere": Attacker.replay_from_own_address,
    "send again as another": Attacker.replay_spoofed,
    "send again to another": Attacker.replay_redirected,
    "send back": Attacker.reflect,
    "damage": Attacker.corrupt,
    "make up": Attacker.forge,
    "knock": Attacker.scan,
    "knock as another": Attacker.scan_spoofed,
}
"""All attacks, by their name in saved schedules."""
