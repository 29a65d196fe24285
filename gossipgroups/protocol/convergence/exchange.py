"""Drives convergence: tracks view changes, exchanges acknowledgements and reports converged scopes.

An entry is compared with the local view only after all registers in its datagram are merged. A change is
reported as converged only if that is true at the time of the report, which also completes its operation.
"""

from collections.abc import Iterable, Iterator

from gossipgroups.config import Config
from gossipgroups.protocol.batching.delayed_updates import IsHeld
from gossipgroups.protocol.convergence.operations import Operations
from gossipgroups.protocol.convergence.reports import EventReporter
from gossipgroups.protocol.convergence.scopes import epoch_scope, group_of_epoch
from gossipgroups.protocol.convergence.tracker import ConvergenceTracker
from gossipgroups.protocol.gossip import Gossip
from gossipgroups.protocol.groups.digest import pack_hashes
from gossipgroups.protocol.groups.epochs import exists
from gossipgroups.protocol.ids import CLAIM_GROUPS, NodeId, Peer
from gossipgroups.protocol.registers import MembershipRegister
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.dissemination import RumourQueue
from gossipgroups.protocol.wire.codec import pack_section, split_entries
from gossipgroups.protocol.wire.messages import ROOT, AckRequest, Acks, Entry, Rumours, Scope, Want
from gossipgroups.protocol.wire.outbox import Outbox

MAX_TRACKED_LEAVERS = 16
"""Maximum number of leaving nodes that are notified when their leave converges."""


class ConvergenceExchange:
    """Connects a node's state, convergence tracker, reports and operations."""

    def __init__(
        self,
        state: State,
        convergence: ConvergenceTracker,
        reports: EventReporter,
        operations: Operations,
        rumours: RumourQueue,
        gossip: Gossip,
        outbox: Outbox,
        config: Config,
    ) -> None:
        self._state = state
        self._convergence = convergence
        self._reports = reports
        self._operations = operations
        self._rumours = rumours
        self._gossip = gossip
        self._outbox = outbox
        self._config = config
        self._root_seen = (0, 0)
        """`State.epochs_digest` and the version of the live set at the last comparison."""
        self._leavers: dict[Peer, None] = {}
        """Leaving nodes that are waiting for the root scope to converge."""

    def end_turn(self, now: float, is_held: IsHeld) -> None:
        """Execute operations unless held, and report the scopes that have converged or are overdue."""
        self._operations.run(now, is_held)
        self.compare_views(now)
        if self._convergence.is_separated:
            self._separate_epochs(now)
        self._reports.views.tick(now)
        if not (self._convergence.open or self._reports.pending or self._operations.waiting):
            return
        self._operations.assign_scopes(
            lambda settle: self._reports.scopes_for(settle.group, now, reopen=settle.reopen)
        )
        # Repeat, because reporting a creation can unblock its group.
        while settled := self._close():
            # Any other round may date from an earlier time at which the live set was the same.
            covers_live_set = any(scope in self._reports.pending for scope in settled)
            for scope in settled:
                self._report(scope, now, converged=True)
            if covers_live_set and self._convergence.is_separated:
                self._report(ROOT, now, converged=True)  # it stands only for the live set now
        for scope in self._reports.overdue(now):
            self._report(scope, now, converged=False)
            if scope == ROOT:
                self._convergence.recheck_open()
        for scope in sorted(self._operations.newly_awaited(), key=str):
            if scope in self._reports.pending:
                continue
            # The change was reverted within the turn, so there is nothing to report, except to new nodes.
            if self._convergence.reopen_for_new_nodes(scope, now):
                self._reports.changed(scope, now)
            else:
                self._operations.reported(scope, converged=True)

    def _close(self) -> list[Scope]:
        if settled := self._convergence.close_converged(self._reports.must_wait):
            self._rumours.drop_converged(settled)
            return settled
        # A node that never knew a deleted group does not acknowledge it.
        return self._convergence.close_implied(
            lambda scope: group_of_epoch(scope) is not None or self._reports.is_deleted(scope)
        )

    def _separate_epochs(self, now: float) -> None:
        if groups := dict.fromkeys(self._reports.separate_epochs(now)):
            self._operations.await_epochs(groups)
            for group in groups:
                self._convergence.track_epoch(self._state.replica.groups[group], now, reopen=True)

    def group_changed(self, group: str) -> None:
        """Handle the creation or deletion of a group."""
        self._convergence.add(group)
        self._operations.keeper.group_changed(group)

    def group_evicted(self, group: str, now: float) -> None:
        """Abandon an evicted group, which may still have members."""
        self._operations.keeper.group_evicted(group)
        self._convergence.update(group, 0, now)  # restarts convergence of `WHOLE`
        self.group_removed(group, converged=False)

    def group_removed(self, group: str, *, converged: bool) -> None:
        """Stop tracking a group that left the replica, and complete the operations that wait for it."""
        self._convergence.forget(group)
        self._reports.forget(group)
        self._operations.reported(group, converged)
        self._operations.reported(epoch_scope(group), converged)

    def removal_received(self, record: MembershipRegister, now: float) -> None:
        """Handle a received record for a local member, which may be a removal marker."""
        self._operations.keeper.removal_received(record, now)

    def compare_views(self, now: float) -> None:
        """Restart convergence for the scopes that changed since the last call."""
        state, convergence = self._state, self._convergence
        if not state.views.touched and self._root_seen == (state.epochs_digest, state.live.version):
            return
        self._operations.keeper.run(now)
        epochs, version = self._root_seen
        if state.epochs_digest != epochs and convergence.update(ROOT, state.epochs_digest, now):
            self._reports.changed(ROOT, now)
        if state.live.version != version:
            self._reports.changed(ROOT, now)
            convergence.live_changed(self._reports.pending, now)
        self._root_seen = (state.epochs_digest, state.live.version)
        if state.views.touched:
            for group, members in state.views.touched.items():
                self._reports.mark_visible(group, members)
                if convergence.update(group, state.views.digests.get(group, 0), now):
                    self._reports.changed(group, now)
            state.changed_groups.update(state.views.touched)
            state.views.touched.clear()

    def send(self, now: float) -> None:
        """Send the entries that are due, and notify leaving nodes once the root scope has converged."""
        if not self._convergence.quiet:
            self._send_due(Acks, self._convergence.pushes(now))
            if laggards := self._convergence.poller.laggards(now):
                nodes = self._state.replica.nodes
                self._reports.times.note_awaited([nodes[node_id].name for node_id in laggards], now)
            self._send_due(AckRequest, self._convergence.polls(now))
        if self._leavers and self._convergence.has_converged(ROOT):
            for peer in self._leavers:
                self._send_entries(Acks, peer, [self._convergence.entry(ROOT)])
            self._leavers.clear()

    def _send_due(
        self, section_type: type[Acks | AckRequest], targets: Iterable[tuple[NodeId, list[Entry]]]
    ) -> None:
        last: list[Entry] = []
        sections: list[bytes] = []
        for target, entries in targets:
            if entries != last:  # encode once for all children
                last, sections = entries, list(self._packed(section_type, entries))
                if section_type is AckRequest and self._state.own.status is Status.LEFT:
                    # The rumour's retransmissions may all have gone to peers that have exited.
                    sections.insert(0, pack_section(Rumours([self._state.own.packed])))
            peer = self._state.replica.nodes[target].peer
            for section in sections:
                self._outbox.add(peer, section)
            self._outbox.open(peer)

    def request_leave_confirmation(self) -> None:
        """Ask a few peers to confirm when this node's leave has converged, and tell the suspects directly."""
        # Convergence ends the gossip without waiting for suspects, and a busy one would report a failure.
        for node_id in sorted(self._state.live.suspects):
            suspect = self._state.replica.nodes[node_id].peer
            self._outbox.add(suspect, pack_section(Rumours([self._state.own.packed])))
        for peer in self._gossip.draw(self._config.fanout):
            self._send_entries(AckRequest, peer, [self._convergence.entry(ROOT)])
            self._outbox.open(peer)

    def receive(self, peer: Peer, section: Acks | AckRequest, now: float) -> bool:
        """Process and reply to entries. Return whether the sender asked about a different view."""
        self.compare_views(now)
        is_request = isinstance(section, AckRequest)
        differs = False
        replies: dict[Scope, Entry] = {}
        for received in section.entries:
            entry = self._with_local_scope(received, now)
            is_ahead = self._convergence.receive(section.live, entry, now)
            if is_ahead is None:
                differs = True
            elif is_ahead and (is_request or entry.stamp < self._convergence[entry.scope].stamp):
                replies[entry.scope] = self._convergence.entry(entry.scope)
        if replies:
            for chunk in self._packed(Acks, list(replies.values())):
                self._outbox.answer(peer, chunk)
        if not is_request:
            return False
        if missing := [entry.digest for entry in section.entries if self._may_be_unknown_epoch(entry)]:
            self._outbox.answer(peer, pack_section(Want(pack_hashes(missing))))
        if self._should_track_leaver(peer):
            self._leavers[peer] = None
        return differs

    def _with_local_scope(self, entry: Entry, now: float) -> Entry:
        """Move an entry to its group's epoch scope if its digest is the hash of the group's register."""
        if isinstance(entry.scope, str) and entry.digest:
            group = self._state.replica.groups.get(entry.scope)
            if group is not None and group.hash == entry.digest:
                return entry._replace(scope=self._convergence.track_epoch(group, now, reopen=False))
        return entry

    def _may_be_unknown_epoch(self, entry: Entry) -> bool:
        """Return whether an entry may be for a deletion that this node lacks, which no repair would bring."""
        if not (isinstance(entry.scope, str) and entry.digest):
            return False
        group = self._state.replica.groups.get(entry.scope)
        return group is None or (group.hash != entry.digest and not exists(group.epoch))

    def _should_track_leaver(self, peer: Peer) -> bool:
        """Return whether a peer is gone, has validated its advertised address, and can still be tracked."""
        register = self._state.replica.nodes.get(peer.node_id)
        left = register is not None and not register.status.live and register.address == peer.address
        return left and len(self._leavers) < MAX_TRACKED_LEAVERS and not self._outbox.withholds(peer)

    def _report(self, scope: Scope, now: float, converged: bool) -> None:
        group = group_of_epoch(scope)
        if group is not None:
            if self._convergence[scope].digest != self._state.replica.groups[group].hash:
                return  # a peer began this round, and the group has changed since
            self._convergence.add(group)  # its members may have been waiting
        since = self._reports.changed_at(scope)
        if self._reports.report(scope, converged, now):
            if since is not None and scope not in CLAIM_GROUPS:  # lease renewals would dominate the times
                self._reports.times.add(now - since, converged, now)
            self._operations.reported(scope, converged)
        self._state.events += self._reports.events
        self._reports.events.clear()

    def _send_entries(self, section_type: type[Acks | AckRequest], peer: Peer, entries: list[Entry]) -> None:
        for chunk in self._packed(section_type, entries):
            self._outbox.add(peer, chunk)

    def _packed(self, section_type: type[Acks | AckRequest], entries: list[Entry]) -> Iterator[bytes]:
        """Pack entries into sections that each fit one datagram."""
        for chunk in split_entries(entries):
            yield pack_section(section_type(self._state.live.digest, chunk))
