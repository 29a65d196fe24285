"""The harness finds each kind of fault in the logs. These tests need no control plane."""

import pytest

from tests.kubernetes.verdict import SHARDS, Cost, History, PodRecord


@pytest.fixture
def pod(tmp_path):
    def create(name, messages, **facts):
        log = tmp_path / f"{name}.log"
        lines = [f"1970-01-01 00:00:{at:02},000 1 worker INFO {message}\n" for at, message in messages]
        log.write_text("".join(lines))
        return PodRecord(log, **facts)

    return create


def test_handover_is_no_fault(pod):
    old = pod("old", [(0, "joined as old-1"), (1, "started shard 3"), (5, "stopped shard 3")], stopping_at=4)
    new = pod("new", [(5, "started shard 3"), (6, "lost member old-1 (left)")])
    assert History([old, new]).faults() == []


def test_start_before_the_previous_run_ends_is_an_overlap(pod):
    old = pod("old", [(1, "started shard 3"), (5, "stopped shard 3")])
    new = pod("new", [(4, "started shard 3")])
    assert History([new, old]).faults() == ["overlap: new started shard 3 while old ran it"]


def test_leave_of_a_running_member_is_false(pod):
    old = pod("old", [(0, "joined as old-1")], stopping_at=7)
    new = pod("new", [(6, "lost member old-1 (failed)")])
    assert History([old, new]).faults() == ["false leave: new lost the running member old-1"]


def test_failed_start_counts_even_if_the_container_survives(pod):
    exited, survivor = pod("exited", [], failure="exited with status 3"), pod("survivor", [])
    survivor.log.write_text("ERROR:    Application startup failed. Exiting.\n")
    assert History([exited, survivor]).faults() == [
        "failed container: exited: exited with status 3",
        "failed container: survivor: Application startup failed",
    ]


def log_shards(shards, **times):
    return [(at, f"{event} shard {shard}") for event, at in times.items() for shard in shards]


def test_kill_during_a_cleanup_is_a_fault(pod):
    killed = pod("killed", log_shards([3], started=0, loaded=1, stopping=5), ended_at=6)
    assert History([killed]).faults() == ["missed cleanup: killed ended with shards [3]"]


def test_deliberate_kill_excuses_a_missed_cleanup_but_no_overlap(pod):
    killed = pod("killed", log_shards([3, 7], started=0, loaded=1), stopping_at=6, ended_at=6, is_killed=True)
    new = pod("new", log_shards([3], started=5) + log_shards([7], started=6))
    assert History([killed, new]).faults() == ["overlap: new started shard 3 while killed ran it"]


def test_server_must_outlast_the_shards(pod):
    messages = log_shards([3], started=0, stopped=4) + log_shards([7], started=0, stopped=6)
    history = History([pod("old", messages, silent_at=5)])
    assert history.faults() == ["early server stop: old did not answer while it ran shards [7]"]


def test_shards_of_a_killed_pod_are_down_until_they_have_loaded_elsewhere(pod):
    killed = pod("killed", log_shards(range(SHARDS), started=0, loaded=1), stopping_at=2, ended_at=3)
    loading = pod("loading", log_shards(range(SHARDS), started=5))
    assert not History([killed, loading]).is_balanced(processes=1)
    history = History([killed, pod("successor", log_shards(range(SHARDS), started=5, loaded=9))])
    assert history.is_balanced(processes=1)
    assert not history.is_balanced(processes=2)
    assert history.cost(since=2, now=20) == Cost(
        1, peak_down=SHARDS, longest_down=6, longest_idle=2, longest_stop=1
    )


def test_shard_is_down_during_its_cleanup(pod):
    stops = log_shards([0], stopping=3, stopped=4) + log_shards([1], stopping=6, stopped=8)
    old = pod("old", log_shards(range(SHARDS), started=0, loaded=1) + stops)
    new = pod("new", log_shards([0], started=4, loaded=7) + log_shards([1], started=8, loaded=11))
    cost = History([old, new]).cost(since=2, now=20)
    assert cost == Cost(2 / SHARDS, peak_down=2, longest_down=5, longest_idle=0, longest_stop=0)


@pytest.mark.parametrize(("starts", "down", "missed"), [(17, 3, 0), (18, 3, 1), (17, 4, 1)])
def test_goals_allow_one_extra_start_and_one_extra_move(starts, down, missed):
    assert len(list(Cost(starts / SHARDS, down, 0, 0, 0).missed_goals(is_planned=True))) == missed


@pytest.mark.parametrize(("wait", "missed"), [(3, []), (22, ["a shard was idle for more than 10 s"])])
def test_killed_pod_must_not_be_awaited_like_a_lost_machine(pod, wait, missed):
    killed = pod("killed", log_shards(range(SHARDS), started=0, loaded=1), ended_at=2, is_killed=True)
    successor = pod("successor", log_shards(range(SHARDS), started=2 + wait, loaded=12 + wait))
    cost = History([killed, successor]).cost(since=2, now=50)
    assert list(cost.missed_goals(is_planned=False)) == missed
