"""The predictions: their laws, a few beside a short simulation, and the command that prints them."""

from __future__ import annotations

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
from gossipgroups.plan.network import MOST_LOSS
from gossipgroups.plan.traffic import IP_BYTES
from gossipgroups.protocol.groups.limits import LIMITS
from gossipgroups.protocol.wire.messages import MAX_LIVE
from gossipgroups.protocol.wire.seal import SEAL_BYTES, TAGGED_BYTES
from sims.experiments.plan import Case, goal, ratio, run

ROUNDING = 1.1
"""A curve is a grid, so its quantiles are not exact."""

presets = st.sampled_from(sorted(PRESETS))
sizes = st.sampled_from([2, 3, 4, 5, 7, 8, 9, 33, 128, 1000, MAX_LIVE])
losses = st.floats(0, MOST_LOSS)


def planned(preset: str, nodes: int, loss: float, **changes: float) -> Plan:
    return plan(PRESETS[preset]().but(**changes), Network(LATENCIES[preset], loss), nodes)


def times_of(found: Plan) -> list[tuple[float, float]]:
    return [(each.p50, each.p99) for each in (found.process_crash, found.machine_crash, found.change)]


def rates_of(found: Plan) -> list[tuple[float, float]]:
    rates = (found.idle, found.idle_sealed, found.change_cost, found.change_cost_sealed)
    return [(each.datagrams, each.bytes) for each in rates]


@pytest.mark.long
@settings(deadline=None, max_examples=12)
@given(presets, sizes, losses)
def test_all_is_positive_and_the_late_are_later(preset: str, nodes: int, loss: float) -> None:
    found = planned(preset, nodes, loss)
    for p50, p99 in times_of(found):
        assert 0 < p50 <= p99 < 1000
    for datagrams, size in rates_of(found):
        assert 0 < datagrams * TAGGED_BYTES < size < datagrams * (1400 + IP_BYTES)
    assert found.false_suspicions >= 0
    assert found.memory > 0
    config = PRESETS[preset]()
    assert config.probe_timeout_min <= found.ack_wait <= config.probe_timeout


@pytest.mark.long
@settings(deadline=None, max_examples=10)
@given(presets, sizes, st.tuples(losses, losses).map(sorted))
def test_nothing_gets_better_with_loss(preset: str, nodes: int, pair: list[float]) -> None:
    less, more = (planned(preset, nodes, loss) for loss in pair)
    # But a closed port is noticed by any datagram, and loss makes more of them: it may even be found sooner.
    for before, after in zip(times_of(less)[1:], times_of(more)[1:], strict=True):
        assert all(one <= ROUNDING * other for one, other in zip(before, after, strict=True))
    assert less.false_suspicions <= more.false_suspicions + 1e-9


@pytest.mark.long
@pytest.mark.parametrize("preset", PRESETS)
@pytest.mark.parametrize("loss", [0.0, 0.05])
def test_more_nodes_take_longer_and_more(preset: str, loss: float) -> None:
    for smaller, larger in pairwise(planned(preset, nodes, loss) for nodes in (4, 16, 64, 256, 1024, 8192)):
        # But small clusters tell a rumour less often, so under loss their latest join may be later.
        assert smaller.change.p50 <= ROUNDING * larger.change.p50
        assert smaller.machine_crash.p50 <= ROUNDING * larger.machine_crash.p50
        assert smaller.machine_crash.p99 <= ROUNDING * larger.machine_crash.p99
        assert loss or smaller.process_crash.p50 <= ROUNDING * larger.process_crash.p50
        assert loss or smaller.change.p99 <= ROUNDING * larger.change.p99
        assert smaller.idle.datagrams <= larger.idle.datagrams + 1e-9
        # Where a round has all the others, there is no tree, and each is told several times.
        round_has_all = smaller.nodes - 1 <= PRESETS[preset]().fanout
        assert round_has_all or smaller.change_cost.bytes < larger.change_cost.bytes
        assert smaller.memory < larger.memory


@pytest.mark.usefixtures("untraced_test")
def test_the_fields_do_what_they_say() -> None:
    usual = planned("lan", 32, 0.05)
    faster = planned("lan", 32, 0.05, probe_period=0.6)
    assert faster.machine_crash.p50 < usual.machine_crash.p50
    assert faster.idle.bytes > usual.idle.bytes
    assert planned("lan", 32, 0.05, silent_timeout=3.0).machine_crash.p50 == pytest.approx(
        usual.machine_crash.p50 + 2.2, abs=0.1
    )
    by_pings = planned("lan", 32, 0.05, connections=0).process_crash.p50
    assert usual.process_crash.p50 < by_pings / 5
    assert planned("lan", 32, 0.05, connections=0, refused_timeout=0.5).process_crash.p50 == pytest.approx(
        by_pings + 0.4, abs=0.01
    )
    assert planned("lan", 32, 0.05, indirect_probes=0).false_suspicions > 50 * usual.false_suspicions
    assert planned("lan", 32, 0.05, settle_retry=0.01).change.p50 < usual.change.p50
    assert planned("lan", 32, 0.05, probe_timeout_min=0.2).ack_wait == 0.2


def test_keys_cost_the_difference_of_the_envelopes() -> None:
    found = planned("lan", 32, 0.0)
    for open_, sealed in ((found.idle, found.idle_sealed), (found.change_cost, found.change_cost_sealed)):
        assert open_.datagrams == sealed.datagrams
        assert sealed.bytes - open_.bytes == pytest.approx(open_.datagrams * (SEAL_BYTES - TAGGED_BYTES))
    # A ping and an ack, with their headers of IPv4 and UDP: docs/internals/protocol.md has their sizes.
    assert astuple(found.idle) == pytest.approx((2, 53 + 48 + 2 * 28))


def test_rumours_that_are_told_for_ever_are_planned_like_those_told_for_long() -> None:
    network = Network(0.0005, 0.1)
    long, ever = (
        plan(Config.lan().but(retransmit_multiplier=times), network, 32) for times in (5_000, 500_000_000)
    )
    assert ever.change == long.change


@pytest.mark.parametrize("nodes", [-1, 0, 1, MAX_LIVE + 1])
def test_a_cluster_that_cannot_be_is_refused(nodes: int) -> None:
    with pytest.raises(InvalidValue, match=rf"nodes is {nodes}: .* 2 to 8,192"):
        planned("lan", nodes, 0.0)


def test_what_the_limits_do_not_allow_is_refused() -> None:
    network = Network(0.001)
    with pytest.raises(InvalidValue, match="groups is 65,537"):
        plan(Config(), network, 2, groups=LIMITS.groups + 1, members=1)
    with pytest.raises(InvalidValue, match="members of all groups is 524,288"):
        plan(Config(), network, 2, groups=8, members=LIMITS.members)
    for loss in (-0.1, 0.6, float("nan")):
        with pytest.raises(InvalidValue, match="loss is"):
            Network(0.001, loss)
    for spread in (-0.1, 2000.0, float("nan")):
        with pytest.raises(InvalidValue, match="spread is"):
            Network(0.001, spread=spread)
    for turn in (-0.1, 11.0, float("nan")):
        with pytest.raises(InvalidValue, match="turn is"):
            Network(0.001, turn=turn)
    for latency in (0.0, -1.0, 11.0, float("nan")):
        with pytest.raises(InvalidValue, match="latency is"):
            Network(latency)


# The arithmetic of distributions.


def test_a_curve_is_a_distribution() -> None:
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


def test_a_wait_is_a_period_and_a_delay() -> None:
    wait = Wait(2.0, ((1.0, 0.5), (5.0, 0.5)))
    assert wait.quantile(0.25) == pytest.approx(2.0, abs=1e-4)
    assert wait.quantile(0.75) == pytest.approx(6.0, abs=1e-4)
    assert wait.quantile(0.99) == pytest.approx(6.96, abs=1e-4)


# Beside the simulator.


@pytest.mark.long
@pytest.mark.parametrize("connections", [0, 3])
def test_predictions_are_near_a_short_simulation(connections: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PRESETS, "lan", lambda: Config.lan().but(connections=connections))
    rows = run(Case("lan", 8, idle_periods=30, joins=10, crashes=10, seed=5))
    # What one lost datagram costs is more than all the rest of these.
    quick = ("change", "process crash") if connections else ("change",)
    off = {
        (row["figure"], row["loss"]): ratio(row)
        for row in rows
        if goal(row["figure"]) is not None
        and row["loss"] in (0.0, 0.05)
        and not (row["loss"] and str(row["figure"]).startswith(quick))
        and row["figure"] != "change, p99"
    }
    assert {figure for figure, _ in off} >= {
        "idle, bytes",
        "change, p50",
        "machine crash, p99",
        "change, bytes",
    }
    print(off)
    # Half and double: there are few samples.
    assert all(each is not None and 0.5 < each < 2 for each in off.values())


# The command.


def invoke(*arguments: str) -> Result:
    return CliRunner().invoke(commands, ["plan", *arguments])


def test_the_command_prints_what_is_planned() -> None:
    result = invoke("--nodes", "128", "--loss", "1%", "--preset", "wan", "--latency", "0.08", "--json")
    assert result.exit_code == 0, result.output
    found = plan(Config.wan(), Network(0.08, 0.01), 128)
    told = json.loads(result.stdout)
    assert (told["preset"], told["loss"], told["latency"]) == ("wan", 0.01, 0.08)
    assert told["machine_crash"] == {"p50": found.machine_crash.p50, "p99": found.machine_crash.p99}
    assert told["idle_sealed"]["bytes"] == found.idle_sealed.bytes
    assert told["memory"] == found.memory
    assert told["config"]["silent_timeout"] == Config.wan().silent_timeout


def test_the_tables_have_every_figure() -> None:
    result = invoke("--nodes", "32", "--groups", "1000", "--members", "4", "--set", "probe_period=2")
    assert result.exit_code == 0, result.output
    for part in (
        "a process crashes",
        "a machine crashes (silence)",
        "a member joins or leaves",
        "idle, in a second, with keys",
        "for one change of a group",
        "false suspicions",
        "1,000 × 4 members",
        "8,192",
        "262,144",
    ):
        assert part in result.stdout, part


def test_a_field_is_set_as_in_the_config() -> None:
    result = invoke("--nodes", "9", "--set", "fanout=4", "--set", "silent_timeout=2.5", "--json")
    assert json.loads(result.stdout)["config"] == json.loads(
        json.dumps({**_fields(Config()), "fanout": 4, "silent_timeout": 2.5})
    )


def _fields(config: Config) -> dict[str, float]:
    return {name: getattr(config, name) for name in Config.__dataclass_fields__}


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ((), "Missing option '--nodes'"),
        (("--nodes", "1"), "nodes is 1: a cluster has 2 to 8,192 live nodes"),
        (("--nodes", "9", "--loss", "60%"), "loss is 0.6: it must be a share from 0 to 0.5"),
        (("--nodes", "9", "--loss", "some"), "'some' is no share: give it as 0.05 or 5%"),
        (("--nodes", "9", "--latency", "0"), "latency is 0.0"),
        (("--nodes", "9", "--set", "fanout"), "give a field and its value"),
        (("--nodes", "9", "--set", "speed=3"), "Config has no field speed; its fields are probe_period"),
        (("--nodes", "9", "--set", "fanout=2.5"), "fanout must be a whole number"),
        (("--nodes", "9", "--set", "probe_period=soon"), "probe_period must be a number"),
        (("--nodes", "9", "--set", "probe_period=0.1"), "it must be below probe_period"),
        (("--nodes", "9", "--set", "probe_period=nan"), "Config.probe_period is nan"),
    ],
)
def test_errors_say_what_was_wrong(arguments: tuple[str, ...], said: str) -> None:
    result = invoke(*arguments)
    assert result.exit_code == 2
    assert said in result.output


def test_a_network_is_a_value() -> None:
    assert replace(Network(0.001), loss=0.1) == Network(0.001, 0.1)


@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize(("loss", "said"), [("0", "under 0.001"), ("50%", "2,225")])
def test_what_is_rare_and_what_is_not_is_said_in_plain_figures(loss: str, said: str) -> None:
    lines = invoke("--nodes", "8192", "--loss", loss).stdout.splitlines()
    assert f", {loss.rstrip('%')} % of the datagrams lost," in lines[0]
    assert next(line for line in lines if "false suspicions" in line).endswith(said)
