"""Opens one client's calls, and ends those whose members are lost.

Any thread may use the router. Only `_watch_nodes` and the callbacks of `Call.lost` run in the gossip loop;
they take no lock, and run no application code.
"""

from collections.abc import Collection, Sequence
from itertools import count
from math import inf

from gossipgroups.api.arguments import Name
from gossipgroups.api.base import CoordinatorBase
from gossipgroups.calling.caller.outcomes import Call, Outcomes
from gossipgroups.calling.caller.roster import Roster
from gossipgroups.calling.rules.choice import Member, Need, choose
from gossipgroups.calling.tls.keychain import Keychain
from gossipgroups.process.futures import Future
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.status import Status


class Router:
    """Chooses members for calls, and keeps track of the open calls.

    With `ends_calls_together`, the loss of one call ends all calls to its address.
    """

    def __init__(
        self, coordinator: CoordinatorBase, group: Name, *, ends_calls_together: bool = False
    ) -> None:
        self.roster = roster = Roster(coordinator, group)
        self.keychain = Keychain(lambda: roster.handle)
        self.outcomes = Outcomes(self.roster)
        self._ends_calls_together = ends_calls_together
        self._calls: dict[Call, None] = {}
        """Changed without a lock, because the garbage collector may end a call at any line."""
        self._call_numbers = count(1)
        self._give_up_at = inf
        """In a stopping process, when calls cease to wait for a member. Their retries share that wait."""
        self._watched = Snapshot()
        self._subscription: Future[None] = Future()
        """The change that runs `_watch_nodes`. It keeps this router alive, and may not come for days."""

    @property
    def has_open_calls(self) -> bool:
        """Whether any call has begun, and has not ended."""
        return bool(self._calls)

    def choose(self, members: Sequence[Member], need: Need, now: float) -> Member | None:
        """Return the best of some of the `members`, if any is suitable. This runs the call's `where`."""
        return choose(members, need, len(self._calls), now, self.roster.random)

    def limit_wait(self, deadline: float, now: float) -> float:
        """Return until when a call may wait for a member. If this process stops, its whole fleet may too."""
        if (handle := self.roster.handle).intake.takes_work:
            self._give_up_at = inf
        else:
            self._give_up_at = min(self._give_up_at, now + handle.settings.config.drain_timeout / 2)
        return min(deadline, self._give_up_at)

    def begin(self, member: Member, need: Need, now: float, *, is_patient: bool) -> Call:
        """Open a call, which counts as the member's load until `end`."""
        call = Call(now, need.key, member=member, where=need.where, is_patient=is_patient)
        member.open_call(call, next(self._call_numbers), now)
        self._calls[call] = None
        self._give_up_at = inf
        self._subscribe()
        self._end_lost([call])  # it may have died since the choice
        return call

    def end(self, call: Call) -> None:
        """Close a call. Repeating this does nothing."""
        self._calls.pop(call, None)
        call.member.calls.discard(call)
        self._unsubscribe_if_idle()

    def mark_cut_off(self, address: Address) -> None:
        """Note that the connections to an address are about to be shut down."""
        for call in self._calls.copy():
            if call.member.address == address:
                call.is_cut_off = True

    def is_dead(self, member: Member) -> bool:
        """Return whether a member's node is dead, even if it may still return."""
        return _shows_death(self.roster.handle.snapshot, member)

    def explain_loss(self, call: Call) -> str | None:
        """Return the reason for a call's failure if that was a death."""
        if not call.is_cut_off and not call.lost.done():
            return None
        if call.lost.done() or self.is_dead(call.member):
            return "its node was declared dead"
        return "its connection was closed, because another member at its address was lost"

    def _subscribe(self) -> None:
        changed = self._subscription = self.roster.changed
        changed.call_when_done(self._watch_nodes)

    def _unsubscribe_if_idle(self) -> None:
        if not self._calls:
            self._subscription.remove_callback(self._watch_nodes)
            self._watch_nodes()  # another thread may have begun a call since the check

    def _watch_nodes(self) -> None:
        """Run after each snapshot while calls are open."""
        if not self._calls:
            return
        self._subscribe()
        self._unsubscribe_if_idle()  # another thread may have ended the last call since the check
        old, new = self._watched, self.roster.handle.snapshot
        if new.registers is not old.registers or new.may_return != old.may_return:
            self._watched = new
            self._end_lost(self._calls.copy())

    def _end_lost(self, calls: Collection[Call]) -> None:
        """Follow the node, not the membership: a member that has left can still be lost while it drains."""
        snapshot = self.roster.handle.snapshot
        endangered = [call for call in calls if _shows_death(snapshot, call.member)]
        if not endangered:
            return
        spared: set[Address] = set()
        if self._ends_calls_together:
            spared = {call.member.address for call in self._calls.copy() if call.is_patient}
        for call in endangered:
            should_wait = call.is_patient or call.member.address in spared
            if not should_wait or call.member.node_id not in snapshot.may_return:
                call.lost.set_result(None)


def _shows_death(snapshot: Snapshot, member: Member) -> bool:
    node = snapshot.registers.get(member.node_id)
    return node is not None and node.status is Status.DEAD
