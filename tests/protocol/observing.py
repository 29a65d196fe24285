"""A seed, and an observer that fetches its state."""

import random

from gossipgroups.config import Config
from gossipgroups.protocol.groups.rules import Create
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import KeyRing
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.remote_reader import Observer
from gossipgroups.protocol.wire.seal import Seal, make_seal

OBSERVER, SEED = Address("192.0.2.1", 1), Address("192.0.2.2", 7946)


def a_seal(ring: KeyRing | None = None) -> Seal:
    return make_seal("blue", ring, random.Random(1).randbytes)


def a_seed(groups: int, ring: KeyRing | None = None) -> Node:
    node = Node(
        name="seed", address=SEED, seal=a_seal(ring), config=Config.lan(), random=random.Random(2), now=100.0
    )
    for number in range(groups):
        node.submit(Create(f"group-{number}"), 100.0)
    return node


def observe(node: Node, observer: Observer, loss: float = 0.0) -> int:
    """Exchange datagrams until the observer finishes, and return how many the node sent."""
    rng = random.Random(3)
    now, sent = 100.0, 0
    peers = [node.state.replica.nodes[node_id].address for node_id in node.state.live.suspects]
    while not observer.is_complete:
        now += 0.25
        assert now < 200.0, "the observer did not finish"
        observer.ask((SEED,))
        while (requests := observer.datagrams()) and not observer.is_complete:
            now += 0.001
            for datagram, address in requests:
                assert address == SEED
                if rng.random() >= loss:
                    assert node.receive(datagram, OBSERVER, now) is None
            node.tick(now)
            for datagram, address in node.datagrams(now):
                if address in peers:
                    continue
                sent += 1
                assert address == OBSERVER
                if rng.random() >= loss:
                    observer.receive(datagram, now)
    return sent
