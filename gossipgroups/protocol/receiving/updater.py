"""Merges registers and propagates each change to the components that depend on it.

Dependent components are updated synchronously, whether a register is merged, expired or evicted. A death
report is verified with a ping before it is merged. Reports about the local node are refuted, never merged.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter

from gossipgroups.config import Config
from gossipgroups.events import DeclaredDead, Isolated
from gossipgroups.protocol.anti_entropy import Reconciler
from gossipgroups.protocol.batching.schedule import BatchSchedule
from gossipgroups.protocol.batching.spreader import BatchSpreader
from gossipgroups.protocol.contacts import Contacts
from gossipgroups.protocol.convergence.operations import Operations
from gossipgroups.protocol.convergence.reports import Reports
from gossipgroups.protocol.convergence.roll_call import RollCall
from gossipgroups.protocol.convergence.tracker import Convergence
from gossipgroups.protocol.gossip import Gossip
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.receiving.filter import DatagramFilter
from gossipgroups.protocol.receiving.payloads import ReceivedRegister
from gossipgroups.protocol.registers import (
    MAX_COUNTER,
    GroupRegister,
    NodeRegister,
    PresenceRegister,
    Register,
)
from gossipgroups.protocol.state import State
from gossipgroups.protocol.stats import Stats
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.awareness import REFUTED, Awareness
from gossipgroups.protocol.swim.detector import Detector
from gossipgroups.protocol.swim.dissemination import RumourQueue
from gossipgroups.protocol.swim.findings import Finding

ISOLATION_PERIODS = 2
"""Probe periods without any datagram after which a node that suspects its peers reports isolation."""


@dataclass(slots=True, eq=False)
class StateUpdater:
    """The only writer of a node's state. Times are in seconds on the node's clock."""

    state: State
    awareness: Awareness
    detector: Detector
    contacts: Contacts
    datagram_filter: DatagramFilter
    reconciler: Reconciler
    convergence: Convergence
    reports: Reports
    operations: Operations
    rumours: RumourQueue
    gossip: Gossip
    schedule: BatchSchedule
    spreader: BatchSpreader
    roll_call: RollCall
    stats: Stats
    config: Config
    died_at: int = -1
    """The latest incarnation at which peers declared this node dead."""

    def receive_all(self, updates: Iterable[ReceivedRegister], sender: NodeId, now: float) -> None:
        """Handle a datagram's new registers in order. Their keys must be distinct."""
        for (age, repaired), chunk in groupby(updates, itemgetter(1, 2)):
            registers = [item[0] for item in chunk]
            at = 0
            while at < len(registers):
                if isinstance(registers[at], NodeRegister) and (new := self.state.add_nodes(registers[at:])):
                    for register in new:
                        self.detector.connections.node_changed(None, register)
                    self._merged(new, now, tell=self._should_gossip(repaired), repaired=repaired)
                    self.gossip.update_received(sender)
                    at += len(new)
                else:
                    self.receive(registers[at], sender, age, repaired, now)
                    at += 1

    def _should_gossip(self, repaired: bool) -> bool:
        """Return whether to gossip a received register. Peers already have a joiner's initial state."""
        return not repaired or self.contacts.joined

    def receive(self, register: Register, sender: NodeId, age: float, repaired: bool, now: float) -> None:
        """Merge or refute a received register, or first verify the death that it reports.

        `age` is its tombstone age in seconds, and `repaired` is whether it arrived in a `Repair`.
        """
        if isinstance(register, NodeRegister):
            if register.node_id == self.state.me:
                if not register.status.live:
                    self._declared_dead(register, sender)
                if register.rank > self.state.own.rank:
                    self.refute(register.incarnation, now, sender)
                    if register.address != self.state.own.address:
                        # Some peers may have adopted the wrong address.
                        self.contacts.address_changed(self.state.own.address, now)
                return
            if self.detector.doubts(register, now):
                return
            if register.node_id != sender:
                self.detector.address_told(register)
        if self.merge(
            register, now, age=age, tell=self._should_gossip(repaired), repaired=repaired, sender=sender
        ):
            self.gossip.update_received(sender)
            if isinstance(register, PresenceRegister) and register.node_id == self.state.me:
                self.operations.keeper.end_received(register, now)

    def merge(
        self,
        register: Register,
        now: float,
        *,
        tell: bool = True,
        age: float = 0.0,
        repaired: bool = False,
        sender: NodeId | None = None,
        accuser: NodeId | None = None,
        why: str = "",
    ) -> bool:
        """Merge a register, and return whether it changed the state. With `tell`, also gossip it.

        `accuser` is the node that raised a suspicion. `why` explains a death other than a suspicion timeout.
        """
        if gone := self.state.tombstone_to_forget_for(register, age):
            self.forget(gone)
        change = self.state.merge(register, now, age, accuser)
        if change is None:
            return False
        if change.evicted is not None:
            self.clean_up_evicted(change.evicted, now)
        if isinstance(register, NodeRegister):
            old = change.old if isinstance(change.old, NodeRegister) else None
            self.detector.connections.node_changed(old, register)
            if register.node_id != self.state.me:
                was_suspect = old is not None and old.status is Status.SUSPECT
                self.stats.suspicions += register.status is Status.SUSPECT and not was_suspect
                if was_suspect or register.status is not Status.ALIVE:
                    self._explain(register, was_suspect, sender, why)
                    if sender is None and accuser in (None, self.state.me):
                        self._check_isolation(now)
                self.detector.status_changed(register, now)
                self.contacts.status_changed(register.node_id, register.status, now)
                self.roll_call.status_changed(register, now)
        elif isinstance(register, GroupRegister):
            self.convergence.add(register.group)
            self.operations.keeper.group_changed(register.group)
        elif not repaired and self._is_in_batch(change.old, register, now):
            self.reconciler.quiescent_at = max(self.reconciler.quiescent_at, now + self.schedule.spreading)
            self.rumours.drop(register.key)
            if tell:
                self.spreader.add(register, sender or self.state.me)
            return True
        if not tell:
            self.rumours.drop(register.key)
        self._merged([register], now, tell=tell, repaired=repaired)
        return True

    def _merged(self, registers: Sequence[Register], now: float, *, tell: bool, repaired: bool) -> None:
        """Postpone anti-entropy while the registers spread and, with `tell`, queue them as rumours."""
        self.reconciler.quiescent_at = max(self.reconciler.quiescent_at, now + self.config.gossip_interval)
        if tell:
            # Most peers already have a repaired register, so transmit it only `fanout` times.
            transmissions = max(0, self.gossip.limit - self.config.fanout) if repaired else 0
            for register in registers:
                self.rumours.add(register, transmissions)

    def _is_in_batch(self, old: Register | None, new: Register, now: float) -> bool:
        """Record a change if it is a capability update, and return whether it belongs to a batch."""
        if not isinstance(new, PresenceRegister) or not _is_update(old, new):
            return False
        self.schedule.updated(new.group, new.member, now)
        return self.schedule.is_on(now) and self.schedule.is_spreading(now)

    def _declared_dead(self, register: NodeRegister, sender: NodeId) -> None:
        """Emit `DeclaredDead` once per incarnation.

        The incarnation may already be refuted, because the suspicion often arrives first.
        """
        if self.state.own.status.live and register.incarnation > self.died_at:
            self.died_at = register.incarnation
            own = self.state.own
            reporter = self.state.name_of(sender)
            self.state.events.append(DeclaredDead(own.node_id, own.name, own.address, reporter))

    def _check_isolation(self, now: float) -> None:
        """Emit `Isolated` if this node suspects its peers while receiving nothing from any of them."""
        # A healthy node gets an ack in every probe period, so this tolerates one lost datagram.
        if self.detector.connectivity.isolates(ISOLATION_PERIODS * self.config.probe_period, now):
            self.state.emit_local_event(Isolated)

    def _explain(self, register: NodeRegister, was_suspect: bool, sender: NodeId | None, why: str) -> None:
        """Record, for logging, why a node is dead or no longer suspect."""
        findings, status = self.detector.findings, register.status
        if status is Status.SUSPECT or not findings.are_wanted():
            return  # the detector records accusations itself
        by: tuple[str | None, ...] = ()
        if sender is not None:
            why, by = ("suspicion refuted" if status.live else "reported"), (self.state.name_of(sender),)
        elif not why and was_suspect:
            why = "suspicion timed out"
            suspicion = self.detector.suspicions.get(register.node_id)
            by = () if suspicion is None else tuple(map(self.state.name_of, suspicion.accusers))
        findings.found.append(Finding(register, why, tuple(name for name in by if name is not None)))

    def refute(self, incarnation: int, now: float, accuser: NodeId | None = None) -> None:
        """Declare this node alive at `incarnation + 1`, unless it has left.

        `accuser` is the node that raised or relayed the accusation.
        """
        own = self.state.own
        if own.status is not Status.LEFT:
            if self.detector.findings.are_wanted():
                by = self.state.name_of(accuser)
                why = "refuting an accusation"
                self.detector.findings.found.append(Finding(own, why, () if by is None else (by,)))
            self.stats.refutations += 1
            self.awareness.note(REFUTED)
            self.merge(own.become(Status.ALIVE, min(incarnation + 1, MAX_COUNTER)), now)

    def forget(self, register: Register) -> None:
        """Garbage-collect a tombstone, unless it is the local node's or has been replaced."""
        if register.key != self.state.own.key and self.state.forget(register):
            self.rumours.drop(register.key)
            if isinstance(register, NodeRegister):
                self.contacts.forget(register.node_id)
                self.datagram_filter.forget(register.node_id)
            elif isinstance(register, GroupRegister):
                self.convergence.forget(register.group)
                self.reports.forget(register.group)
                self.operations.reported(register.group, converged=True)

    def clean_up_evicted(self, register: Register, now: float) -> None:
        """Release the state of an evicted register, whose node or group may still be active."""
        self.rumours.drop(register.key)
        if isinstance(register, NodeRegister):
            left = register.become(Status.LEFT)
            self.detector.connections.node_changed(register, left)
            self.detector.status_changed(left, now)
            self.contacts.forget(register.node_id)
            self.datagram_filter.forget(register.node_id)
        elif isinstance(register, GroupRegister):
            self.operations.keeper.group_evicted(register.group)
            self.convergence.update(register.group, 0, now)  # restarts convergence of `WHOLE`
            self.convergence.forget(register.group)
            self.reports.forget(register.group)
            self.operations.reported(register.group, converged=False)


def _is_update(old: Register | None, new: PresenceRegister) -> bool:
    """Return whether the change affects only an existing member's capabilities."""
    return (
        isinstance(old, PresenceRegister)
        and old.capabilities is not None
        and new.capabilities is not None
        and (old.node_id, old.epoch) == (new.node_id, new.epoch)
    )
