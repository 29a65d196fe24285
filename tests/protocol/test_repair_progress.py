"""Prepared replicas converge, whatever their size, their difference, their links and their releases.

`python -m sims.repair --search COUNT` runs further cases.
"""

from dataclasses import replace
from itertools import chain

import pytest

from gossipgroups.protocol import anti_entropy
from gossipgroups.protocol.anti_entropy import HASHES_PER_MESSAGE, Reconciler
from sims.repair.cases import Case, draw
from sims.repair.run import run
from tests.jobs.rules.mutation import mutate
from tests.support.released_nodes import importer_of
from tests.support.releases import PREVIOUS_RELEASE
from tests.tiers import defer

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced")]

CASES = 400
"""The property's seeds. CI runs the first few."""
MAX_BYTES_PER_BYTE = 5
LARGE_DIFFERENCE = 100_000


@pytest.mark.parametrize("seed", defer(range(CASES), to="extended", keep=range(6)))
def test_replicas_converge(seed):
    case = draw(seed)
    assert run(case).is_repaired, case


@pytest.mark.parametrize("seed", defer(range(60), to="extended", keep=range(4)))
def test_replicas_converge_if_one_side_runs_the_previous_release(seed):
    case = draw(CASES + seed)
    old_nodes = [case.nodes - 1] if seed % 2 else range(case.nodes - 1)
    assert run(case, dict.fromkeys(old_nodes, importer_of(PREVIOUS_RELEASE))).is_repaired, case


DIFFERENCES = {
    "updates": Case(200, 200, capability_bytes=500),
    "updates on one side": Case(200, 200, writers="last", capability_bytes=500),
    "updates after a cut": Case(200, 200, capability_bytes=500, cut=15),
    "leaves": Case(200, 200, ("leave",), capability_bytes=500),
    "longest records": Case(100, 100, capability_bytes=512, id_bytes=255),
    "small joins": Case(3000, 3000, ("join",)),
    "small updates": Case(3000, 3000),
    "start": Case(200, 200, capability_bytes=500, is_start=True),
}


@pytest.mark.parametrize("line", ["steady", "300 ms"])
@pytest.mark.parametrize("name", DIFFERENCES)
def test_large_repair_sends_at_most_five_times_the_difference(name, line):
    outcome = run(replace(DIFFERENCES[name], line=line))
    assert outcome.is_repaired
    assert outcome.difference >= LARGE_DIFFERENCE
    assert outcome.sent_bytes <= MAX_BYTES_PER_BYTE * outcome.difference


def test_distant_repair_would_send_more_if_crossing_requests_were_served(monkeypatch):
    monkeypatch.setattr(Reconciler, "has_reply_in_flight", lambda *_: False)
    outcome = run(replace(DIFFERENCES["updates"], line="300 ms"))
    assert outcome.sent_bytes > MAX_BYTES_PER_BYTE * outcome.difference


# The stalls of earlier releases.


def repeat_outdated_registers(monkeypatch):
    """Up to 0.9.0, only tombstones were sent as corrections."""
    is_tombstone = "if newer and not self._replica.is_compared(newer) and"
    mutate(monkeypatch, Reconciler.correct, "if newer and", is_tombstone)


def _list_in_order_if(monkeypatch, fits):
    from_random_place = Reconciler._list_hashes

    def list_hashes(self, buckets, room):
        local = self._replica.compared
        in_order = list(anti_entropy._pack_listings(buckets, local))
        entries = sum(len(local[bucket]) + anti_entropy._INTERVAL_OVERHEAD for bucket in buckets)
        return in_order if fits(len(in_order), entries, room) else from_random_place(self, buckets, room)

    monkeypatch.setattr(Reconciler, "_list_hashes", list_hashes)


def list_in_order_unless_truncated(monkeypatch):
    """In 0.9.0, a short queue always dropped the same hashes."""
    _list_in_order_if(monkeypatch, lambda messages, entries, room: messages <= room)


def misjudge_truncation(monkeypatch):
    """Up to 0.8.0, a list counted as whole if it would fit in full messages, and its end was never sent."""
    _list_in_order_if(
        monkeypatch, lambda messages, entries, room: messages > room and entries <= HASHES_PER_MESSAGE * room
    )


STALLS = {repeat_outdated_registers: 337, list_in_order_unless_truncated: 92, misjudge_truncation: 397}
"""Each with a seed of the property that has found it. The others are tried if that one no longer does."""


@pytest.mark.harness
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("stall", STALLS, ids=lambda stall: stall.__name__)
def test_property_finds_the_stall(stall, monkeypatch):
    # These releases also sent the lowest registers first. A random start alone ends some of their stalls.
    unlisted = "_unlisted_registers(buckets, intervals, listed), now)\n    wanted.sort()"
    mutate(monkeypatch, Reconciler._compare, "_records_last(unlisted), now)", unlisted)
    stall(monkeypatch)
    assert any(not run(draw(seed)).is_repaired for seed in chain([STALLS[stall]], range(CASES)))


@pytest.mark.parametrize("seed", STALLS.values())
def test_replicas_that_once_stalled_converge(seed):
    assert run(draw(seed)).is_repaired
