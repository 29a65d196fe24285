"""Advisory leader election, and the absence of locks."""

import threading
from collections.abc import Callable, Iterator
from typing import Any, cast

import pytest
import tooz
from hypothesis import given
from hypothesis import strategies as st
from tooz import coordination
from tooz.coordination import Hooks

from gossipgroups.api.blocking import Request
from gossipgroups.process.futures import Future
from gossipgroups.tooz import GossipDriver
from gossipgroups.tooz.election import PREFIX, leader
from tests.support.waiting import LIMIT, wait_until
from tests.tooz.site import GROUP, Recorder, Site, ignore, names


@pytest.fixture(autouse=True)
def _patient_elections(monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests expect one call to hold an election, which can take over a second on a busy machine."""
    monkeypatch.setattr("gossipgroups.tooz.results.CONVERGENCE_SECONDS", LIMIT)


def test_get_lock_is_not_implemented() -> None:
    with pytest.raises(tooz.NotImplemented, match="locks are not supported"):
        coordination.get_coordinator("gossip://", b"a").get_lock(b"name")


def test_leader_election_is_disabled_by_default() -> None:
    driver = coordination.get_coordinator("gossip://", b"a")
    calls: list[Callable[[], object]] = [
        lambda: driver.watch_elected_as_leader(GROUP, ignore),
        lambda: driver.unwatch_elected_as_leader(GROUP, ignore),
        lambda: driver.get_leader(GROUP),
        lambda: driver.stand_down_group_leader(GROUP),
        driver.run_elect_coordinator,
    ]
    for call in calls:
        with pytest.raises(tooz.NotImplemented, match="advisory"):
            call()


def test_leadership_passes_to_the_next_candidate(site: Site) -> None:
    drivers = [site.started(b"%d" % number, leader="advisory") for number in range(3)]
    seen = [Recorder() for _ in drivers]
    for coordinator, elected in zip(drivers, seen, strict=True):
        coordinator.watch_elected_as_leader(GROUP, elected)
        coordinator.run_watchers()
    for number, coordinator in enumerate(drivers):
        for candidate in drivers[number:]:
            assert candidate.get_leader(GROUP).get(LIMIT) == b"%d" % number
            candidate.run_watchers()
        assert [len(elected) for elected in seen] == [1] * (number + 1) + [0] * (2 - number)
        assert coordinator.get_groups().get(LIMIT) == [], "candidate groups must be hidden"
        coordinator.stop()


def test_leader_can_be_reelected_after_standing_down(site: Site) -> None:
    coordinator = site.started(b"a", leader="advisory")
    seen = Recorder()
    coordinator.watch_elected_as_leader(GROUP, seen)
    assert coordinator.get_leader(GROUP).get(LIMIT) is None
    assert not coordinator.stand_down_group_leader(GROUP), "no election has run yet"
    coordinator.run_elect_coordinator()
    assert coordinator.stand_down_group_leader(GROUP)
    assert coordinator.get_leader(GROUP).get(LIMIT) is None
    coordinator.run_elect_coordinator()
    assert len(seen) == 2
    coordinator.unwatch_elected_as_leader(cast(bytes, GROUP.decode()), seen)  # str and bytes are equivalent
    wait_until(lambda: coordinator.get_leader(GROUP).get(LIMIT) is None, "the end of the candidacy")


candidates = st.dictionaries(
    st.text(min_size=1, max_size=3),
    st.one_of(
        st.builds(lambda term: {"term": term}, st.one_of(st.integers(), st.none(), st.text(max_size=2))),
        st.none(),
        st.integers(),
        st.lists(st.integers()),
    ),
)


@pytest.mark.long
@given(candidates, candidates)
def test_candidates_with_higher_terms_never_displace_the_leader(
    members: dict[str, Any], garbage: dict[str, Any]
) -> None:
    first = leader(members)
    assert first is None or first in members
    term = 1 if first is None else members[first]["term"]
    later = {f"later-{name}": {"term": term + 1} for name in garbage}
    assert leader(members | later) == (first if first is not None or not later else min(later))


def test_group_id_too_long_for_candidate_prefix_is_rejected(site: Site) -> None:
    coordinator = site.started(b"a", leader="advisory")
    max_length = 255 - len(PREFIX)
    with pytest.raises(tooz.ToozError, match="256 bytes"):
        coordinator.watch_elected_as_leader(b"x" * (max_length + 1), ignore)
    assert not coordinator._hooks_elected_leader
    coordinator.watch_elected_as_leader(b"x" * max_length, ignore)
    assert coordinator.run_watchers() == [None]


def test_removed_leader_becomes_a_candidate_again(site: Site) -> None:
    coordinator, other = (site.started(name, leader="advisory") for name in (b"a", b"b"))
    first, second = Recorder(), Recorder()
    for candidate, seen in ((coordinator, first), (other, second)):
        candidate.watch_elected_as_leader(GROUP, seen)
        candidate.run_watchers()
    site.seed.leave_group(PREFIX + GROUP.decode(), "a").get(LIMIT)
    for candidate in (coordinator, other, coordinator):
        candidate.run_watchers()
    assert (len(first), len(second)) == (1, 1)
    assert coordinator.get_leader(GROUP).get(LIMIT) == b"b"
    other.stop()
    coordinator.run_watchers()
    assert (len(first), len(second)) == (2, 1)


def test_election_succeeds_with_zero_timeout(site: Site) -> None:
    coordinator = site.started(b"a", leader="advisory")
    seen = Recorder()
    coordinator.watch_elected_as_leader(GROUP, seen)
    wait_until(lambda: coordinator.run_watchers(timeout=0) or seen, "the election")
    assert len(seen) == 1
    coordinator.stand_down_group_leader(GROUP)
    wait_until(lambda: coordinator.run_watchers(timeout=0) or len(seen) == 2, "re-election")


def interrupted(site: Site, member: bytes) -> tuple[GossipDriver, Recorder]:
    """Win two elections and interrupt the first callback. Return the driver and the second callback."""
    coordinator = site.started(member, leader="advisory")
    seen = Recorder()

    def interrupt(event: object) -> None:
        raise KeyboardInterrupt

    coordinator.watch_elected_as_leader(b"first", interrupt)
    coordinator.watch_elected_as_leader(GROUP, seen)
    with pytest.raises(KeyboardInterrupt):
        coordinator.run_watchers()
    return coordinator, seen


def test_interrupt_loses_no_election(site: Site) -> None:
    coordinator, seen = interrupted(site, b"a")
    coordinator.run_watchers()
    assert [event.group_id for event in seen] == [GROUP]


def test_pending_callback_is_dropped_after_losing_leadership(site: Site) -> None:
    coordinator, seen = interrupted(site, b"b")
    other = site.started(b"a", leader="advisory")
    other_seen = Recorder()
    site.seed.leave_group(PREFIX + GROUP.decode(), "b").get(LIMIT)
    other.watch_elected_as_leader(GROUP, other_seen)
    wait_until(lambda: other.run_watchers() or other_seen, "the other candidate's election")
    assert len(other_seen) == 1
    coordinator.run_watchers()
    assert len(seen) == 0


@pytest.mark.long
def test_only_one_process_per_member_id_leads(site: Site) -> None:
    one, duplicate = (site.started(b"a", leader="advisory") for _ in range(2))
    first, second = Recorder(), Recorder()
    for _ in range(2):
        for candidate, seen in ((one, first), (duplicate, second)):
            if not candidate._hooks_elected_leader:
                candidate.watch_elected_as_leader(GROUP, seen)
            candidate.run_watchers()
    assert (len(first), len(second)) == (1, 0)
    assert not duplicate.stand_down_group_leader(GROUP)
    duplicate.unwatch_elected_as_leader(GROUP, second)
    assert one.get_leader(GROUP).get(LIMIT) == b"a", "the other process's candidacy must survive"
    duplicate.watch_elected_as_leader(GROUP, second)
    one.stop()
    duplicate.run_watchers()
    assert (len(first), len(second)) == (1, 1)


def test_election_respects_the_timeout(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    coordinator = site.started(b"a", leader="advisory")
    seen = Recorder()
    coordinator.watch_elected_as_leader(GROUP, seen)
    never: Request[bool] = Request(Future())
    monkeypatch.setattr(coordinator._coordinator, "join_group", lambda *_, **__: never)
    returned: list[Any] = []
    thread = threading.Thread(target=lambda: returned.append(coordinator.run_watchers(0.01)), daemon=True)
    thread.start()
    thread.join(LIMIT)
    assert returned == [[]]
    monkeypatch.undo()
    never._future.set_result(False)
    for _ in range(2):
        coordinator.run_watchers()
    assert len(seen) == 1


def test_restarted_leader_is_reelected(site: Site) -> None:
    coordinator = site.started(b"a", leader="advisory")
    seen = Recorder()
    coordinator.watch_elected_as_leader(GROUP, seen)
    for runs in (1, 2):
        coordinator.run_watchers()
        assert len(seen) == runs
        assert coordinator.get_leader(GROUP).get(LIMIT) == b"a"
        coordinator.stop()
        coordinator.start()


def test_watch_can_be_added_during_an_election(site: Site) -> None:
    coordinator = site.started(b"a", leader="advisory")
    seen = Recorder()

    class Busy(Hooks):
        """Simulates another thread adding a watch during iteration."""

        def __iter__(self) -> Iterator[Any]:
            coordinator.watch_elected_as_leader(b"other", seen)
            return super().__iter__()

    coordinator._hooks_elected_leader[GROUP] = Busy([seen])
    coordinator.run_watchers()
    assert {event.group_id for event in seen} == {GROUP}
    coordinator.run_elect_coordinator()
    assert {event.group_id for event in seen} == {GROUP, b"other"}


def test_election_callback_exception_does_not_affect_watches(site: Site) -> None:
    coordinator, other = site.started(b"a", leader="advisory"), site.started(b"b")
    coordinator.create_group(GROUP).get(LIMIT)
    seen = Recorder()

    def fail(event: Any) -> None:
        raise LookupError("application bug")

    coordinator.watch_elected_as_leader(GROUP, fail)
    coordinator.watch_join_group(GROUP, seen)
    other.join_group(GROUP).get(LIMIT)
    with pytest.raises(LookupError):
        coordinator.run_watchers()
    assert names(seen) == [("MemberJoinedGroup", b"b")]


def test_election_callback_can_stop_the_coordinator(site: Site) -> None:
    coordinator = site.started(b"a", leader="advisory")
    coordinator.watch_elected_as_leader(GROUP, lambda event: coordinator.stop())
    assert coordinator.run_watchers() == [None]
    assert not coordinator.is_started


def test_candidate_with_malformed_capabilities_is_ignored(site: Site) -> None:
    coordinator = site.started(b"a", leader="advisory")
    site.seed.join_group(PREFIX + GROUP.decode(), "odd", create=True).get(LIMIT)
    seen = Recorder()
    coordinator.watch_elected_as_leader(GROUP, seen)
    coordinator.run_watchers()
    assert names(seen) == [("LeaderElected", b"a")]
    assert seen[0].group_id == GROUP


def test_native_api_sees_tooz_members(site: Site) -> None:
    coordinator = site.started(b"a")
    coordinator.join_group_create(GROUP, {"a": [1, None, True, "x", b"y"]})
    members = site.seed.get_members_with_capabilities("workers").get(LIMIT)
    assert members == {"a": {"a": [1, None, True, "x", b"y"]}}
