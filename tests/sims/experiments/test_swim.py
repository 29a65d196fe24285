"""Small-scale tests of the SWIM experiment."""

from collections.abc import Sequence

import pytest

from gossipgroups.protocol.groups.rules import Create
from gossipgroups.protocol.ids import Address
from sims.engine import Process, Watcher
from sims.experiments import swim
from sims.experiments.experiment import Row, Scale
from sims.experiments.swim import Case
from tests.sims.experiments.plots import checked_plot

pytestmark = pytest.mark.usefixtures("untraced")


def _value(rows: list[Row], measure: str) -> list[float]:
    return [float(row["value"] or 0) for row in rows if row["measure"] == measure]


@pytest.mark.parametrize("kind", ["gossipgroups", "SWIM, with suspicion"])
def test_member_sends_one_ping_and_one_ack_per_period(kind: str) -> None:
    rows = swim.run(Case("load", kind, 8, seed=1))
    assert _value(rows, "messages") == [pytest.approx(2.0, abs=0.05)]
    assert _value(rows, "messages under loss")[0] > 2.2


def test_crashed_node_is_pinged_then_suspected_then_declared_dead(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(swim, "CRASHES", 5)
    rows = swim.run(Case("detect", "gossipgroups", 6, seed=2))
    for pinged, suspected, dead in zip(
        *(_value(rows, measure) for measure in ("first ping", "first suspicion", "first death")), strict=True
    ):
        # With evenly spread probes, a ping arrives within a period, and suspicion three timeouts later.
        assert 0 <= pinged <= 1.1
        assert pinged + 0.29 <= suspected < dead
    assert len(_value(rows, "spread")) == 5


def test_random_probing_delays_the_first_ping(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(swim, "CRASHES", 40)

    def whole(kind: str) -> float:
        values = _value(swim.run(Case("detect", kind, 6, seed=3)), "first ping, in whole periods")
        return sum(values) / len(values)

    assert whole("gossipgroups") <= 1.1
    # Five survivors each pick one of five peers. The paper's e / (e - 1) is the limit for large clusters.
    assert whole("SWIM, with suspicion") == pytest.approx(1 / (1 - (4 / 5) ** 5), rel=0.2)


def test_suspicion_prevents_false_removals_under_loss(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(swim, "WATCHED_PERIODS", 60)
    removals = "false removals per member and hour"
    ours = swim.run(Case("lossy", "gossipgroups", 8, seed=4))
    without = swim.run(Case("lossy", "SWIM, without suspicion", 8, seed=4))
    assert set(_value(ours, "size")) == {8.0}
    assert _value(ours, removals) == [0.0]
    assert _value(without, removals)[0] > 0


def test_basic_protocol_broadcasts_each_change() -> None:
    targets: list[Address] = []

    class Recipients(Watcher):
        def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
            if b"news" in datagram and process is first:
                targets.append(target)

    first: Process | None = None
    simulation = swim._cluster(Case("lossy", "basic", swim.MEMBERS, seed=5), Recipients())
    first = next(iter(simulation.processes.values()))
    simulation.submit(first, Create("news"))
    simulation.advance(0.1)
    assert set(targets) == set(simulation.processes) - {first.address}


def test_tables_and_plot(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"CRASHES": 1, "WATCHED_PERIODS": 5, "LOAD_PERIODS": 5, "BETWEEN_JOINS": 1}.items():
        monkeypatch.setattr(swim, name, value)
    rows = [row for case in swim.cases(Scale(quick=True, seed=0)) for row in swim.run(case)]
    load, detection, lossy = swim.tables(rows)
    assert [row[0] for row in load.rows] == [6, 16, 32]
    assert [row[0] for row in detection.rows] == list(swim.UNTIL)
    assert {row[0]: row[3] for row in lossy.rows}["basic"] == 2
    figure = checked_plot(swim.EXPERIMENT, rows)
    assert len(figure.axes) == len(swim.PANELS)
