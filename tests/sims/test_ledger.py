"""The ledger of real processes detects missed, duplicate and spurious callbacks."""

import pytest
import trio

from sims.hostile.figures import Rounds
from sims.measures.quantile import quantile
from sims.processes.cluster import WorkerProcess
from sims.processes.group import group_of
from sims.processes.ledger import Ledger, Record


def record(observer: str, kind: str, subject: str, at: float = 1.0) -> Record:
    return Record(observer, kind, subject, at, converged=True)


async def test_missed_callback_is_counted() -> None:
    ledger = Ledger()
    change = ledger.expect("joined", "c", ["a", "b"])
    ledger.take(record("a", "joined", "c", at=3.0))
    assert not await ledger.outcome(change, 0.01)
    rounds = Rounds()
    rounds.add(change, since=1.0)
    assert (rounds.missed, rounds.max, rounds.sound) == (1, 2.0, False)


async def test_change_completes_on_the_last_callback() -> None:
    ledger = Ledger()
    change = ledger.expect("left", "c", ["a", "b"])
    ledger.take(record("b", "left", "c", at=5.0))
    ledger.take(record("a", "left", "c", at=4.0))
    assert await ledger.outcome(change, 10)
    assert change.last == 5.0
    assert ledger.unexpected == []


def test_duplicate_and_spurious_callbacks_are_unexpected() -> None:
    ledger = Ledger()
    ledger.expect("joined", "c", ["a"])
    stray = [record("a", "joined", "c"), record("b", "joined", "c"), record("a", "failed", "c")]
    for entry in (record("a", "joined", "c"), *stray):
        ledger.take(entry)
    assert ledger.unexpected == stray


async def test_worker_teardown_is_not_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    reported = trio.Event()
    take, end = Ledger.take, WorkerProcess.end

    def note(ledger: Ledger, record: Record) -> None:
        take(ledger, record)
        if record.kind == "failed":
            reported.set()

    async def end_slowly(worker: WorkerProcess) -> None:
        await end(worker)
        with trio.fail_after(60):
            await reported.wait()

    monkeypatch.setattr(Ledger, "take", note)
    monkeypatch.setattr(WorkerProcess, "end", end_slowly)
    async with group_of("local", 120, ["a", "b"]) as cluster:
        before = list(cluster.ledger.records)
    assert reported.is_set()
    assert cluster.ledger.unexpected == []
    assert cluster.ledger.records == before


def test_only_accusations_against_healthy_nodes_are_false() -> None:
    ledger = Ledger()
    ledger.gone.add("dead")
    ledger.take(record("a", "node suspected", "dead"))
    ledger.take(record("a", "node suspected", "well"))
    assert ledger.false_accusations("node suspected") == 1
    assert ledger.false_accusations("node failed") == 0


def test_quantile_uses_nearest_rank() -> None:
    values = [float(index) for index in range(101)]
    assert [quantile(values, fraction) for fraction in (0, 0.5, 0.99, 1)] == [0, 50, 99, 100]
    assert quantile([], 0.5) is None
