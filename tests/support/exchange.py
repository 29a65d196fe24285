"""A harness for the convergence messages of one node."""

import random

from gossipgroups.config import Config
from gossipgroups.events import GroupEvent
from gossipgroups.protocol.batching.delayed_updates import holds_nothing
from gossipgroups.protocol.convergence.operations import Done
from gossipgroups.protocol.convergence.scopes import epoch_scope, wire_scope
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.registers import GroupRegister
from gossipgroups.protocol.wire.codec import pack_payload, unpack_payload
from gossipgroups.protocol.wire.messages import ROOT, Acks, Entry
from gossipgroups.protocol.wire.seal import TaggedSeal
from tests.support.nodes import CLUSTER, a_node, a_peer, an_address

CONFIG = Config.lan()


class Exchange:
    """A node whose two peers send only what a test says. Its failure detector never runs."""

    def __init__(self, **options):
        self.node = Node(
            name="n0",
            address=an_address(0),
            seal=TaggedSeal(CLUSTER),
            config=CONFIG,
            random=random.Random(0),
            now=0.0,
            **options,
        )
        self.state, self.tracker = self.node.state, self.node._convergence
        self.exchange, self.operations = self.node._exchange, self.node._operations
        self.exchange._outbox, self.sent, self.now = self, [], 0.0
        self.tracker.started_at = 0.0
        self.merge(a_node(1), a_node(2), GroupRegister("g", 1))
        self.acknowledge(ROOT)
        self.events()

    def add(self, peer, section):
        self.sent += unpack_payload(pack_payload([section]))

    answer = add

    def open(self, peer):
        pass

    def turn(self, seconds=0.0):
        self.now += seconds
        self.exchange.end_turn(self.now, holds_nothing)

    def merge(self, *registers):
        for register in registers:
            self.node._updater.merge(register, self.now)
        self.turn()

    def submit(self, *commands):
        numbers = [self.operations.submit(command) for command in commands]
        self.turn()
        return numbers[-1]

    def receive(self, kind, entry):
        """Return the types of the sections in the reply."""
        self.sent.clear()
        self.exchange.receive(a_peer(1), kind(self.state.live.digest, [entry]), self.now)
        return [type(section) for section in self.sent]

    def acknowledge(self, *scopes):
        for scope in scopes:
            self.receive(Acks, self.tracker.entry(scope)._replace(bits=b"\xff"))
        self.turn()

    def epoch_entry(self, group, bits=b"\xff"):
        return Entry(wire_scope(epoch_scope(group)), 1, self.state.replica.groups[group].hash, bits)

    def events(self):
        return [event for event in self.node.events() if isinstance(event, GroupEvent)]

    def result(self, number):
        """Return whether an operation converged, or `None` while it is in flight."""
        done = (one for one in self.operations.outcomes if isinstance(one, Done) and one.number == number)
        return next((one.converged for one in done), None)
