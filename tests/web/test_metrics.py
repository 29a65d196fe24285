"""The contract with Prometheus and with the registry of a host application."""

import ast
from importlib import import_module
from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from prometheus_client import CollectorRegistry, Gauge, generate_latest
from prometheus_client.parser import text_string_to_metric_families as parse_text

import gossipgroups as gg
from gossipgroups.protocol import stats
from gossipgroups.protocol.ids import decode_name
from gossipgroups.web import CoordinatorCollector, make_app
from gossipgroups.web.metrics import EMPTY_STATS, Scrape
from tests.web.asgi import client_of, samples


@pytest.fixture
def coordinator():
    with gg.get_coordinator("gossip:///metrics?preset=local", "a") as running:
        yield running


@pytest.fixture
def registry(coordinator):
    result = CollectorRegistry()
    result.register(CoordinatorCollector(coordinator))
    return result


def test_labelled_counters_start_at_zero(coordinator, registry):
    before = samples(registry.collect())
    assert before["over_limit_total", "groups"] == 0
    assert before["dropped_datagrams_total", "unknown key"] == 0
    assert before["disbelieved_reports_total", "unquoted"] == 0
    coordinator._handle.status.stats.over_limit["groups"] += 3
    assert samples(registry.collect())["over_limit_total", "groups"] == 3


def test_blocked_event_loop_is_exported(coordinator, registry):
    assert samples(registry.collect())["blocked_seconds",] == 0
    scrape = Scrape({**coordinator.stats(), "blocked_seconds": 75.0}, None)
    assert samples(scrape.collect())["blocked_seconds",] == 75


def test_ask_outcomes_are_counted(coordinator, registry):
    assert samples(registry.collect())["asks_total", "timeout"] == 0
    with gg.get_coordinator("gossip:///metrics?preset=local", "b") as other:
        for node in (coordinator, other):
            node.join_group("g", create=True).get()
        coordinator.answer("g", "load", lambda sender, value: 1)
        other.ask("g", "load", to=["a"], timeout=60).get()
        coordinator.ask("g", "load", to=["b"], timeout=60).get()
    counts = samples(registry.collect())
    assert (counts["asks_total", "answered"], counts["asks_total", "no handler"]) == (0, 1)
    assert (counts["answers_total", "answered"], counts["answers_total", "no handler"]) == (1, 0)
    assert counts["ask_retries_total",] == coordinator.stats()["ask_retries"]


@pytest.mark.long
def test_label_lists_cover_the_reasons_in_the_source():
    root = Path(gg.__file__).parent
    used = {"BadPacket": set(), "ReachedLimit": set()}
    for path in (root / "protocol").rglob("*.py"):
        module = ".".join(path.relative_to(root.parent).with_suffix("").parts)
        for node in ast.walk(ast.parse(path.read_text("utf-8"))):
            match node:
                case ast.Call(ast.Name(name), [ast.Constant(value), *_]) if name in used:
                    used[name].add(value)
                case ast.Call(ast.Name(name), [ast.Name(constant), *_]) if name in used:
                    used[name].add(getattr(import_module(module), constant))
    computed = {"size", "version", "sealed", "not sealed", "any cluster"}
    assert used["BadPacket"] | computed == set(stats.DROP_REASONS)
    assert used["ReachedLimit"] == set(stats.LIMIT_NAMES)


@pytest.mark.long
@given(st.sets(st.binary(min_size=1) | st.text(min_size=1).map(str.encode), max_size=10))
@example({b"\xff", rb"\udcff", rb"\u005cudcff", b"\r", rb"\u000d", b"\x1b[2J", b"\0"})
def test_each_group_id_gets_its_own_printable_series(groups):
    members = dict.fromkeys(map(decode_name, groups), 1)
    text = generate_latest(Scrape({**EMPTY_STATS, "members": members}, groups)).decode()
    assert all(character >= " " for character in text.replace("\n", ""))
    series = {line for line in text.splitlines() if line.startswith("gossipgroups_group_members{")}
    assert [line.split()[-1] for line in series] == ["1.0"] * len(groups)


async def test_groups_may_be_bytes_or_str(coordinator):
    coordinator.join_group("g", create=True).get()
    async with client_of(make_app(coordinator, groups=[b"g", "g"])) as client:
        assert samples(parse_text((await client.get("/metrics")).text))["group_members", "g"] == 1


@pytest.mark.parametrize("groups", ["g", b"g", 1, [1]])
def test_bad_groups_are_refused_before_the_first_scrape(groups):
    with pytest.raises(gg.InvalidValue, match="list of group ids"):
        make_app(gg.get_coordinator("gossip://", "a"), groups=groups)


@pytest.fixture(autouse=True)
def no_earlier_collectors(monkeypatch):
    monkeypatch.setattr("gossipgroups.web.metrics._registered", set())


def test_collector_of_a_stopped_coordinator_can_be_replaced():
    registry = CollectorRegistry()
    for name in "abc":
        with gg.get_coordinator("gossip:///replaced", name) as coordinator:
            registry.register(CoordinatorCollector(coordinator))
            assert [family.name for family in registry.collect()].count("gossipgroups_nodes") == 1


def test_second_collector_is_refused(registry):
    with pytest.raises(ValueError, match="Duplicated timeseries"):
        registry.register(CoordinatorCollector(gg.get_coordinator("gossip://", "b")))


def test_registry_can_filter_by_name(registry):
    assert samples(registry.restricted_registry(["gossipgroups_groups"]).collect()) == {("groups",): 0}


def test_collector_error_spares_other_metrics(registry, monkeypatch, internal_errors):
    Gauge("host", "A metric of the host application.", registry=registry).set(7)
    with monkeypatch.context() as patch:
        patch.setattr("gossipgroups.web.metrics._convergence", Mock(side_effect=KeyError))
        for _ in range(7):
            assert samples(registry.collect()) == {("host",): 7}
    assert [record.args["count"] for record in internal_errors] == [1, 2, 4]
    assert samples(registry.collect())["nodes", "alive"] == 1
