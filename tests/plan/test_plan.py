"""Invariants of the predictions, their agreement with the simulator, and the `plan` command."""

import json
from dataclasses import astuple, replace
from itertools import pairwise

import pytest
from click.testing import CliRunner, Result
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipgroups.cli.commands import gossipgroups as commands
from gossipgroups.config import PRESETS, Config
from gossipgroups.errors import InvalidValue
from gossipgroups.plan import LATENCIES, Network, Plan, plan
from gossipgroups.plan.curve import Curve
from gossipgroups.plan.detection import Wait
from gossipgroups.plan.network import MAX_LOSS
from gossipgroups.plan.traffic import IP_BYTES
from gossipgroups.protocol.groups.limits import LIMITS
from gossipgroups.protocol.wire.messages import MAX_LIVE
from gossipgroups.protocol.wire.seal import SEAL_BYTES, TAGGED_BYTES
from sims.experiments.plan import Case, goal, ratio, run
from tests.tiers import defer

ROUNDING = 1.1
"""Tolerance for the discretisation error of quantiles."""

presets = st.sampled_from(sorted(PRESETS))
sizes = st.sampled_from([2, 3, 4, 5, 7, 8, 9, 33, 128, 1000, MAX_LIVE])
losses = st.floats(0, MAX_LOSS)


def planned(preset: str, nodes: int, loss: float, **changes: float) -> Plan:
    return plan(PRESETS[preset]().but(**changes), Network(LATENCIES[preset], loss), nodes)


def times_of(prediction: Plan) -> list[tuple[float, float]]:
    return [
        (value.p50, value.p99)
        for value in (prediction.process_crash, prediction.machine_crash, prediction.change)
    ]


def rates_of(prediction: Plan) -> list[tuple[float, float]]:
    rates = (prediction.idle, prediction.idle_sealed, prediction.change_cost, prediction.change_cost_sealed)
    return [(value.datagrams, value.bytes) for value in rates]


@pytest.mark.long
@settings(deadline=None, max_examples=12)
@given(presets, sizes, losses)
def test_predictions_are_positive_and_quantiles_ordered(preset: str, nodes: int, loss: float) -> None:
    prediction = planned(preset, nodes, loss)
    for p50, p99 in times_of(prediction):
        assert 0 < p50 <= p99 < 1000
    for datagrams, size in rates_of(prediction):
        assert 0 < datagrams * TAGGED_BYTES < size < datagrams * (1400 + IP_BYTES)
    assert prediction.false_suspicions >= 0
    assert prediction.memory > 0
    config = PRESETS[preset]()
    assert config.probe_timeout_min <= prediction.ack_wait <= config.probe_timeout


@pytest.mark.long
@settings(deadline=None, max_examples=10)
@given(presets, sizes, st.tuples(losses, losses).map(sorted))
def test_packet_loss_never_improves_predictions(preset: str, nodes: int, pair: list[float]) -> None:
    less, more = (planned(preset, nodes, loss) for loss in pair)
    # Except for process crashes: loss causes extra datagrams, any of which can reveal the closed port.
    for before, after in zip(times_of(less)[1:], times_of(more)[1:], strict=True):
        assert all(one <= ROUNDING * other for one, other in zip(before, after, strict=True))
    assert less.false_suspicions <= more.false_suspicions + 1e-9


@pytest.mark.long
@pytest.mark.parametrize("preset", PRESETS)
@pytest.mark.parametrize("loss", [0.0, pytest.param(0.05, marks=pytest.mark.extended)])
def test_latency_and_cost_grow_with_cluster_size(preset: str, loss: float) -> None:
    for smaller, larger in pairwise(planned(preset, nodes, loss) for nodes in (4, 16, 64, 256, 1024, 8192)):
        # Small clusters retransmit less, so their p99 may be worse under loss.
        assert smaller.change.p50 <= ROUNDING * larger.change.p50
        assert smaller.machine_crash.p50 <= ROUNDING * larger.machine_crash.p50
        assert smaller.machine_crash.p99 <= ROUNDING * larger.machine_crash.p99
        assert loss or smaller.process_crash.p50 <= ROUNDING * larger.process_crash.p50
        assert loss or smaller.change.p99 <= ROUNDING * larger.change.p99
        assert smaller.idle.datagrams <= larger.idle.datagrams + 1e-9
        # If the fanout covers all peers, there is no tree and nodes receive duplicates.
        full_fanout = smaller.nodes - 1 <= PRESETS[preset]().fanout
        assert full_fanout or smaller.change_cost.bytes < larger.change_cost.bytes
        assert smaller.memory < larger.memory


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
def test_config_fields_have_the_expected_effects() -> None:
    baseline = planned("lan", 32, 0.05)
    faster = planned("lan", 32, 0.05, probe_period=0.6)
    assert faster.machine_crash.p50 < baseline.machine_crash.p50
    assert faster.idle.bytes > baseline.idle.bytes
    assert planned("lan", 32, 0.05, silent_timeout=3.0).machine_crash.p50 == pytest.approx(
        baseline.machine_crash.p50 + 2.2, abs=0.1
    )
    by_pings = planned("lan", 32, 0.05, connections=0).process_crash.p50
    assert baseline.process_crash.p50 < by_pings / 5
    assert planned("lan", 32, 0.05, connections=0, refused_timeout=0.5).process_crash.p50 == pytest.approx(
        by_pings + 0.4, abs=0.01
    )
    assert planned("lan", 32, 0.05, indirect_probes=0).false_suspicions > 50 * baseline.false_suspicions
    assert planned("lan", 32, 0.05, settle_retry=0.01).change.p50 < baseline.change.p50
    assert planned("lan", 32, 0.05, probe_timeout_min=0.2).ack_wait == 0.2


def test_encryption_adds_only_envelope_overhead() -> None:
    prediction = planned("lan", 32, 0.0)
    for plain, sealed in (
        (prediction.idle, prediction.idle_sealed),
        (prediction.change_cost, prediction.change_cost_sealed),
    ):
        assert plain.datagrams == sealed.datagrams
        assert sealed.bytes - plain.bytes == pytest.approx(plain.datagrams * (SEAL_BYTES - TAGGED_BYTES))
    # A ping and an ack plus IPv4 and UDP headers; sizes are from docs/internals/protocol.md.
    assert astuple(prediction.idle) == pytest.approx((2, 53 + 48 + 2 * 28))


@pytest.mark.long
def test_prediction_saturates_for_huge_retransmit_multiplier() -> None:
    network = Network(0.0005, 0.1)
    long, unbounded = (
        plan(Config.lan().but(retransmit_multiplier=times), network, 32) for times in (5_000, 500_000_000)
    )
    assert unbounded.change == long.change


@pytest.mark.parametrize("nodes", [-1, 0, 1, MAX_LIVE + 1])
def test_invalid_cluster_size_is_rejected(nodes: int) -> None:
    with pytest.raises(InvalidValue, match=rf"'nodes' must be between 2 and 8,192, got {nodes}"):
        planned("lan", nodes, 0.0)


def test_out_of_range_arguments_are_rejected() -> None:
    network = Network(0.001)
    with pytest.raises(InvalidValue, match=r"groups must be .*, got 65,537"):
        plan(Config(), network, 2, groups=LIMITS.groups + 1, members=1)
    with pytest.raises(InvalidValue, match=r"members of all groups must be .*, got 524,288"):
        plan(Config(), network, 2, groups=8, members=LIMITS.members)
    for loss in (-0.1, 0.6, float("nan")):
        with pytest.raises(InvalidValue, match="'loss' must be"):
            Network(0.001, loss)
    for spread in (-0.1, 2000.0, float("nan")):
        with pytest.raises(InvalidValue, match="'spread' must be"):
            Network(0.001, spread=spread)
    for turn in (-0.1, 11.0, float("nan")):
        with pytest.raises(InvalidValue, match="'turn' must be"):
            Network(0.001, turn=turn)
    for latency in (0.0, -1.0, 11.0, float("nan")):
        with pytest.raises(InvalidValue, match="'latency' must be"):
            Network(latency)


# The arithmetic of distributions.


def test_curve_operations_match_known_values() -> None:
    curve = Curve(1.0, [0.0, 0.5, 1.0, 1.0, 1.0])
    assert curve.quantile(0.25) == pytest.approx(0.5)
    assert list(curve.later(1.0).values) == [0.0, 0.0, 0.5, 1.0, 1.0]
    assert list(curve.later(0.5).values) == [0.0, 0.25, 0.75, 1.0, 1.0]
    assert list(curve.mixed(((0.0, 0.5), (1.0, 0.25))).values) == [0.0, 0.25, 0.625, 0.75, 0.75]
    assert list(curve.both(curve).values) == [0.0, 0.25, 1.0, 1.0, 1.0]
    assert list(curve.either(curve).values) == [0.0, 0.75, 1.0, 1.0, 1.0]
    assert curve.sooner_by(0.0) == pytest.approx(0.5)
    assert curve.sooner_by(1.0) == pytest.approx(0.125)
    assert curve.sooner_by(10.0) == 0.0
    assert sum(p for _, p in curve.distribution(7)) == pytest.approx(1)


def test_wait_combines_uniform_period_with_delays() -> None:
    wait = Wait(2.0, ((1.0, 0.5), (5.0, 0.5)))
    assert wait.quantile(0.25) == pytest.approx(2.0, abs=1e-4)
    assert wait.quantile(0.75) == pytest.approx(6.0, abs=1e-4)
    assert wait.quantile(0.99) == pytest.approx(6.96, abs=1e-4)


# Comparison with the simulator.


@pytest.mark.long
@pytest.mark.parametrize("connections", defer([0, 3], to="extended", keep=[3]))
def test_predictions_match_a_short_simulation(connections: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PRESETS, "lan", lambda: Config.lan().but(connections=connections))
    # Without TCP, the time to the next probe spreads a crash's detection over a whole period.
    rows = run(Case("lan", 8, idle_periods=30, joins=10, crashes=10 if connections else 24, seed=5))
    # A single lost datagram dominates these short times.
    quick = ("change", "process crash") if connections else ("change",)
    ratios = {
        (row["figure"], row["loss"]): ratio(row)
        for row in rows
        if goal(row["figure"]) is not None
        and row["loss"] in (0.0, 0.05)
        and not (row["loss"] and str(row["figure"]).startswith(quick))
        and row["figure"] != "change, p99"
    }
    assert {figure for figure, _ in ratios} >= {
        "idle, bytes",
        "change, p50",
        "machine crash, p99",
        "change, bytes",
    }
    print(ratios)
    # Allow a factor of two, because there are few samples.
    assert all(value is not None and 0.5 < value < 2 for value in ratios.values())


# The command.


def invoke(*arguments: str) -> Result:
    return CliRunner().invoke(commands, ["plan", *arguments])


@pytest.mark.long
def test_json_output_matches_the_plan_api() -> None:
    result = invoke("--nodes", "128", "--loss", "1%", "--preset", "wan", "--latency", "0.08", "--json")
    assert result.exit_code == 0, result.output
    prediction = plan(Config.wan(), Network(0.08, 0.01), 128)
    report = json.loads(result.stdout)
    assert (report["preset"], report["loss"], report["latency"]) == ("wan", 0.01, 0.08)
    assert report["machine_crash"] == {
        "p50": prediction.machine_crash.p50,
        "p99": prediction.machine_crash.p99,
    }
    assert report["idle_sealed"]["bytes"] == prediction.idle_sealed.bytes
    assert report["memory"] == prediction.memory
    assert report["config"]["silent_timeout"] == Config.wan().silent_timeout


def test_text_output_includes_every_figure() -> None:
    result = invoke("--nodes", "32", "--groups", "1000", "--members", "4", "--set", "probe_period=2")
    assert result.exit_code == 0, result.output
    for part in (
        "a process crashes",
        "a machine crashes (silence)",
        "a member joins or leaves",
        "idle, per second, encrypted",
        "per group change",
        "false suspicions",
        "1,000 × 4 members",
        "8,192",
        "262,144",
    ):
        assert part in result.stdout, part


@pytest.mark.long
def test_set_option_overrides_config_fields() -> None:
    result = invoke("--nodes", "9", "--set", "fanout=4", "--set", "silent_timeout=2.5", "--json")
    assert json.loads(result.stdout)["config"] == json.loads(
        json.dumps({**_fields(Config()), "fanout": 4, "silent_timeout": 2.5})
    )


def _fields(config: Config) -> dict[str, float]:
    return {name: getattr(config, name) for name in Config.__dataclass_fields__}


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ((), "Missing option '--nodes'"),
        (("--nodes", "1"), "'nodes' must be between 2 and 8,192, got 1"),
        (("--nodes", "9", "--loss", "60%"), "'loss' must be a fraction from 0 to 0.5, got 0.6"),
        (("--nodes", "9", "--loss", "some"), "'some' is not a fraction such as 0.05 or 5%"),
        (("--nodes", "9", "--latency", "0"), "'latency' must be above 0 and at most 10 seconds, got 0.0"),
        (("--nodes", "9", "--set", "fanout"), "expected FIELD=VALUE"),
        (("--nodes", "9", "--set", "speed=3"), "Config has no field 'speed'"),
        (("--nodes", "9", "--set", "fanout=2.5"), "fanout must be an integer"),
        (("--nodes", "9", "--set", "probe_period=soon"), "probe_period must be a number"),
        (("--nodes", "9", "--set", "probe_period=0.1"), "must be below probe_period"),
        (
            ("--nodes", "9", "--set", "probe_period=nan"),
            "Config.probe_period must be a number of seconds or a duration such as 500ms, 30s or 5m",
        ),
    ],
)
def test_invalid_options_are_explained(arguments: tuple[str, ...], expected: str) -> None:
    result = invoke(*arguments)
    assert result.exit_code == 2
    assert expected in result.output


def test_networks_compare_by_value() -> None:
    assert replace(Network(0.001), loss=0.1) == Network(0.001, 0.1)


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize(("loss", "expected"), [("0", "under 0.001"), ("50%", "2,225")])
def test_extreme_rates_avoid_scientific_notation(loss: str, expected: str) -> None:
    lines = invoke("--nodes", "8192", "--loss", loss).stdout.splitlines()
    assert f", {loss.rstrip('%')}% packet loss," in lines[0]
    assert next(line for line in lines if "false suspicions" in line).endswith(expected)


@pytest.mark.long
def test_hung_process_is_dropped_after_its_grace_if_tcp_is_enabled():
    assert 60 < planned("lan", 8, 0.0).process_hang.p50 < 62
    for disabled in ({"busy_timeout": 0}, {"connections": 0}):
        prediction = planned("lan", 8, 0.0, **disabled)
        assert prediction.process_hang == prediction.machine_crash
