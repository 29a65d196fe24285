"""A harness for the events that one node reports about a group."""

from gossipgroups.config import Config
from gossipgroups.events import Event
from gossipgroups.protocol.convergence.reports import EventReporter
from gossipgroups.protocol.registers import GroupRegister, Register
from gossipgroups.protocol.state import State
from gossipgroups.protocol.wire.messages import ROOT, Scope
from tests.support.nodes import a_node, an_id

CONFIG = Config.lan()


class Reporter:
    """A node's state and its event reports."""

    def __init__(self, *stored: Register) -> None:
        self.state = State(an_id(0), 100.0)
        self.reports = EventReporter(self.state, CONFIG)
        self.merge(*stored)

    def merge(self, *stored: Register, now: float = 0.0) -> None:
        """Merge registers as a single turn."""
        for register in stored:
            before = self.state.epochs_digest
            self.state.merge(register, now)
            if self.state.epochs_digest != before:
                self.reports.changed(ROOT, now)
        for group, members in self.state.views.touched.items():
            self.reports.mark_visible(group, members)
            self.reports.changed(group, now)
        self.state.views.touched.clear()

    def report(self, scope: Scope, *, converged: bool = True) -> list[Event]:
        self.reports.report(scope, converged, 0.0)
        events = list(self.reports.events)
        self.reports.events.clear()
        return events


GROUP = GroupRegister("g", 1)
NODES = (a_node(0), a_node(1), a_node(2))
