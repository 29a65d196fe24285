"""Harnesses for a messenger whose peers are scripted by the test."""

from math import inf

from gossipgroups.config import Config
from gossipgroups.protocol.messaging.call import GroupAsk
from gossipgroups.protocol.messaging.messenger import Messenger
from gossipgroups.protocol.registers import GroupRegister
from gossipgroups.protocol.state import State
from gossipgroups.protocol.stats import Stats
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.codec import pack_payload, unpack_payload
from gossipgroups.protocol.wire.messages import ANSWERED, Answer, Ask
from tests.support.nodes import a_node, a_peer, a_record, an_id, number_of

CONFIG = Config()
MIN_TIMEOUT, MAX_TIMEOUT = CONFIG.probe_timeout_min, CONFIG.probe_period


def an_ask(number, slot=0):
    return Ask(number, slot, 5000, b"g", b"topic", b"value")


class Rig:
    """The messenger of node 0. Nodes 1 to `peers` each have one member in group "g", named "m1" and so on."""

    def __init__(self, peers=1):
        self.now = 0.0
        self.state = State(an_id(0), forget_after=3600.0)
        self.stats = Stats()
        self.cut_off = set()
        """The numbers of the nodes whose registers list no usable key."""
        self.messenger = Messenger(self.state, self.stats, lambda: MIN_TIMEOUT, CONFIG, self._cut_off_since)
        self.state.merge(a_node(0), 0.0)
        self.state.merge(GroupRegister("g", 1), 0.0)
        for number in range(1, peers + 1):
            self.join(number)

    def _cut_off_since(self, node_id):
        return -inf if number_of(node_id) in self.cut_off else None

    def join(self, number):
        self.state.merge(a_node(number), self.now)
        self.state.merge(a_record("g", f"m{number}", number), self.now)

    def declare_dead(self, number):
        assert self.state.merge(a_node(number, 0, Status.DEAD), self.now)

    def expire(self, number):
        self.state.forget(self.state.replica.records["g"][f"m{number}"])
        self.state.forget(self.state.replica.nodes[an_id(number)])

    def ask(self, to=None, timeout=5.0, value=b"value"):
        call = GroupAsk("g", "topic", value, self.now + timeout)
        self.messenger.ask(call, to, self.now)
        return call

    def step(self):
        """Run a turn, and return its output as (node number, section) pairs."""
        return [
            (number_of(peer.node_id), *unpack_payload(pack_payload([packed])))
            for peer, packed in self.messenger.step(self.now)
        ]

    def receive(self, sender, section):
        """Run a turn with one section as input, and return the sections sent."""
        self.messenger.receive(a_peer(sender), section)
        return [section for _, section in self.step()]

    def run(self, seconds=inf, *, answering=lambda number: True):
        """Run until idle or for `seconds`, with instant answers. Return the (time, node, ask) triples."""
        until, sent = self.now + seconds, []
        while self.messenger.deadline < until:
            self.now = max(self.now, self.messenger.deadline)
            for number, section in self.step():
                if isinstance(section, Ask):
                    sent.append((self.now, number, section))
                    if answering(number):
                        answer = Answer(section.number, section.slot, ANSWERED, b"reply")
                        self.messenger.receive(a_peer(number), answer)
        if until < inf:
            self.now = until
        return sent
