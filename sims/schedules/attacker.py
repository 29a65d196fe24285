"""The stranger: an attacker without keys. It records datagrams of the nodes, and sends datagrams to them.

It records a random share of all datagrams, also of those that are lost. It can forge any source address.
Cuts and partitions do not stop its datagrams. It can do nothing else.

    send again            a recorded datagram as it was, later or repeatedly
    … from elsewhere      from an address of the stranger
    … as another          from the address of another node
    … to another          to another node
    send back             to the node that has sent it
    damage                with some bits or bytes changed, cut off or added
    make up               random bytes, or a message that is sealed with a wrong key
    knock                 asks which node is there, as anybody may do in a cluster without keys
    … as another          the same, from the address of a node

It does not record datagrams of clones. If it sent them from the original's address, they could not be told
from datagrams of the original.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Sequence

from gossipgroups.protocol.ids import ANYBODY, NODE_ID_BYTES, Address, NodeId
from gossipgroups.protocol.keys import KEY_ID_BYTES, Key, KeyRing
from gossipgroups.protocol.wire.codec import pack_payload, pack_section
from gossipgroups.protocol.wire.header import Header
from gossipgroups.protocol.wire.messages import NO_COOKIE, Ping, Proof, Section
from gossipgroups.protocol.wire.seal import SEALED, TAG_BYTES, make_seal
from sims.engine import Process, Simulation, Watcher, address_of
from sims.engine.simulation import CLUSTER
from sims.invariants.outsiders import Outsiders

HOMES = tuple(address_of(60_000 + number) for number in range(4))
"""The stranger's own addresses. Half of its machines report that the port is closed."""
KEPT = 4096
"""How many datagrams it keeps. If there are more, the oldest are dropped."""
LATEST = 16
"""Half of the attacks use one of so many last datagrams. It may then arrive before the original."""

Shot = tuple[bytes, Address, Address]
"""A datagram, its source address, which may be forged, and its target."""


def _is_to_anybody(datagram: bytes) -> bool:
    """Whether a datagram is for any node, and names no receiver. Its header is not encrypted."""
    at = 1 + (KEY_ID_BYTES if datagram[0] == SEALED else TAG_BYTES)
    return datagram[at + NODE_ID_BYTES : at + 2 * NODE_ID_BYTES] == ANYBODY


class Stranger(Watcher):
    """Records a share of all datagrams. Sends its own when `work` is called."""

    def __init__(self, seed: int, share: float, outsiders: Outsiders) -> None:
        self._chance = random.Random(f"stranger {seed}")
        self._share = share
        self._outsiders = outsiders
        outsiders.update(dict.fromkeys(HOMES, "stranger"))
        self._recorded: deque[Shot] = deque(maxlen=KEPT)
        self._questions: deque[Shot] = deque(maxlen=LATEST)
        """The last recorded datagrams that ask any node."""
        self._known: dict[Address, None] = {}
        self._works = 0
        self._simulation: Simulation

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation
        simulation.silent.update(home.host for home in HOMES[::2])
        key = KeyRing([Key(self._chance.randbytes(32))])
        self._seals = [make_seal(CLUSTER, ring, self._chance.randbytes) for ring in (None, key)]

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        if self._share and process.address not in self._outsiders and self._chance.random() < self._share:
            self._recorded.append((datagram, process.address, target))
            if _is_to_anybody(datagram):
                self._questions.append(self._recorded[-1])
            self._known[process.address] = self._known[target] = None

    def work(self, what: str, count: int, seconds: float) -> None:
        """Send `count` datagrams of a kind at random times within the next seconds."""
        for _ in range(count):
            self._simulation.after(
                self._chance.random() * seconds, self._send, ATTACKS[what], what, self._works
            )

    def stop(self) -> None:
        """Send nothing more until the next call of `work`. Recorded datagrams are kept."""
        self._works += 1

    def _send(self, attack: Callable[[Stranger], Shot], what: str, works: int) -> None:
        if works == self._works and self._recorded:
            datagram, source, target = attack(self)
            self._simulation.tally[what] += 1
            self._simulation.arrive(datagram, source, target)

    # What it sends.

    def recorded(self) -> Shot:
        """A recorded datagram. In half of the cases it is one of the last."""
        recorded = self._recorded
        first = max(0, len(recorded) - LATEST) if self._chance.random() < 0.5 else 0
        return recorded[self._chance.randrange(first, len(recorded))]

    def anybody(self) -> Address:
        """The address of a random node that has sent or received a recorded datagram."""
        return self._chance.choice(list(self._known))

    def home(self) -> Address:
        """One of the stranger's own addresses."""
        return self._chance.choice(HOMES)

    def anywhere(self) -> Address:
        """The address of a random node, or one of the stranger's own."""
        return self.anybody() if self._chance.random() < 0.5 else self.home()

    def again_elsewhere(self) -> Shot:
        """A recorded datagram, from one of the stranger's own addresses."""
        datagram, _, target = self.recorded()
        return datagram, self.home(), target

    def again_as_another(self) -> Shot:
        """A recorded datagram, from the address of a random node."""
        datagram, _, target = self.recorded()
        return datagram, self.anybody(), target

    def again_to_another(self) -> Shot:
        """A recorded datagram, to a random node."""
        datagram, source, _ = self.recorded()
        return datagram, source, self.anybody()

    def back(self) -> Shot:
        """A recorded datagram, back to its sender."""
        # Often a question to any node. A sender that gets it back may take the address it asked for its own.
        about = self._questions if self._questions and self._chance.random() < 0.5 else None
        one = self.recorded() if about is None else self._chance.choice(about)
        datagram, source, target = one
        return datagram, target, source

    def damaged(self) -> Shot:
        """A recorded datagram with some bits or bytes changed."""
        datagram, source, target = self.recorded()
        chance, damaged = self._chance, bytearray(datagram)
        at = chance.randrange(len(damaged))
        match chance.randrange(4):
            case 0:
                damaged[at] ^= 1 << chance.randrange(8)
            case 1:
                del damaged[at:]
            case 2:
                damaged[at:at] = chance.randbytes(chance.randint(1, 40))
            case _:
                damaged[at:] = chance.randbytes(len(damaged) - at)
        if bytes(damaged) == datagram:
            damaged[at] ^= 1
        return bytes(damaged), self._chance.choice((source, self.home())), target

    def made_up(self) -> Shot:
        """Random bytes, or a question to any node that is sealed with the stranger's own key."""
        if self._chance.random() < 0.5:
            datagram = self._chance.randbytes(self._chance.choice((0, 1, 30, 60, 400, 1400, 1500)))
        else:
            datagram = self._question(1)
        return datagram, self.anywhere(), self.anybody()

    def knock(self) -> Shot:
        """The question which node is there."""
        return self._question(0), self.home(), self.anybody()

    def knock_as_another(self) -> Shot:
        """The same question, from the address of a random node."""
        return self._question(0), self.anybody(), self.anybody()

    def _question(self, seal: int) -> bytes:
        chance = self._chance
        header = Header(NodeId(chance.randbytes(NODE_ID_BYTES)), ANYBODY, chance.randint(1, 1000)).pack()
        # A small ping without a proof has fewer bytes than its answer would have.
        small = chance.random() < 0.5
        ping = Ping(1, 0, 0) if small else Ping(chance.getrandbits(32), chance.getrandbits(64), 2**48 - 1)
        sections: list[Section] = [ping] if small else [Proof(NO_COOKIE), ping]
        return self._seals[seal].seal(header, pack_payload([pack_section(each) for each in sections]))


ATTACKS: dict[str, Callable[[Stranger], Shot]] = {
    "send again": Stranger.recorded,
    "send again from elsewhere": Stranger.again_elsewhere,
    "send again as another": Stranger.again_as_another,
    "send again to another": Stranger.again_to_another,
    "send back": Stranger.back,
    "damage": Stranger.damaged,
    "make up": Stranger.made_up,
    "knock": Stranger.knock,
    "knock as another": Stranger.knock_as_another,
}
"""All kinds of attack, by the name that schedules use."""
