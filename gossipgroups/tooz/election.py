"""Advisory leader election.

The candidates for a group are the members of a second group, because they need not belong to the first. Each
has a term: one more than the highest term that it saw when it joined. The candidate with the lowest (term,
member id) is the leader, so new candidates do not replace it.

There can be two leaders at the same time: during a network partition, after a process has hung, after a lease
has expired, or if two candidates join concurrently. Use a leader only to avoid duplicate work, never to
protect data.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from tooz import coordination

from gossipgroups.api.blocking import BlockingCoordinator, Request
from gossipgroups.errors import GroupNotCreated, MemberAlreadyJoined, MemberNotJoined
from gossipgroups.protocol.ids import decode_name, encode_name
from gossipgroups.tooz.results import seconds_until, settle_unreported

if TYPE_CHECKING:
    from tooz.coordination import EventCallback as EventCallback  # noqa: PLC0414 - older versions lack it
else:
    EventCallback = Callable[[TypeVar("E")], object]

PREFIX = "tooz.leader/"
"""Name prefix of candidate groups, which `get_groups` hides."""


class Election:
    """Tracks the elections in which one member is a candidate, until its coordinator stops.

    Another process may be a candidate with the same member id, so the node id is compared too.
    """

    def __init__(self, coordinator: BlockingCoordinator) -> None:
        self._coordinator = coordinator
        self._led_groups: set[str] = set()
        self._unfinished: dict[str, Request[bool]] = {}
        """Candidacy requests that missed an earlier election's deadline, by group."""
        self._pending: deque[tuple[EventCallback[Any], coordination.LeaderElected]] = deque()

    def run(
        self, watched: Mapping[str, Iterable[EventCallback[Any]]], deadline: float
    ) -> Iterator[tuple[EventCallback[Any], coordination.LeaderElected]]:
        """Stand for election in the watched groups, and return the callbacks for newly won elections.

        Waits until `deadline` for the candidacy to converge; otherwise the next call resumes the wait.
        Callbacks not consumed from the iterator are returned again by the next call.
        """
        self._pending = deque(
            (callback, event)
            for callback, event in self._pending
            if callback in watched.get(decode_name(event.group_id), ())
        )
        for group, callbacks in watched.items():
            if group not in self._led_groups and not self._become_candidate(group, deadline):
                continue  # other nodes may not know this candidate yet, and elect another
            if not self._is_leader(group):
                self._led_groups.discard(group)
            elif group not in self._led_groups:
                event = coordination.LeaderElected(
                    encode_name(group), encode_name(self._coordinator.member_id)
                )
                self._pending += [(callback, event) for callback in callbacks]
                self._led_groups.add(group)
        return self._take_pending()

    def withdraw(self, group: str) -> bool:
        """Withdraw from a group's election, and return whether this member was the leader."""
        was_leader = self._is_leader(group)
        self._led_groups.discard(group)
        self._unfinished.pop(group, None)
        if self._is_candidate(group):
            with suppress(GroupNotCreated, MemberNotJoined):
                self._coordinator.leave_group(PREFIX + group).get()
        return was_leader

    def _become_candidate(self, group: str, deadline: float) -> bool:
        """Become a candidate, and return whether the candidacy converged by `deadline`."""
        request = self._unfinished.pop(group, None) or self._request_candidacy(group)
        try:
            return request.get(seconds_until(deadline))
        except TimeoutError:
            self._unfinished[group] = request
            return False
        except MemberAlreadyJoined:
            return False

    def _request_candidacy(self, group: str) -> Request[bool]:
        if self._is_candidate(group):
            return settle_unreported(self._coordinator, PREFIX + group)
        term = 1 + max((_term(value) or 0 for value in self._candidates(group).values()), default=0)
        return self._coordinator.join_group(PREFIX + group, {"term": term}, create=True)

    def _take_pending(self) -> Iterator[tuple[EventCallback[Any], coordination.LeaderElected]]:
        while self._pending:
            callback, event = self._pending.popleft()
            if decode_name(event.group_id) in self._led_groups:
                yield callback, event

    def _is_candidate(self, group: str) -> bool:
        try:
            info = self._coordinator.get_member_info(PREFIX + group, self._coordinator.member_id).get()
        except GroupNotCreated, MemberNotJoined:
            return False
        return info.node_id == self._coordinator.node.node_id

    def _is_leader(self, group: str) -> bool:
        return leader(self._candidates(group)) == self._coordinator.member_id and self._is_candidate(group)

    def _candidates(self, group: str) -> dict[str, Any]:
        try:
            return self._coordinator.get_members_with_capabilities(PREFIX + group).get()
        except GroupNotCreated:
            return {}


def leader(candidates_untrusted: Mapping[str, Any]) -> str | None:
    """Return the leader among these candidates, or `None` if there are none."""
    terms = ((_term(capabilities), member) for member, capabilities in candidates_untrusted.items())
    _, first = min(((term, member) for term, member in terms if term is not None), default=(0, None))
    return first


def _term(capabilities_untrusted: Any) -> int | None:
    term = capabilities_untrusted.get("term") if isinstance(capabilities_untrusted, dict) else None
    return term if isinstance(term, int) and 0 < term < 2**62 else None
