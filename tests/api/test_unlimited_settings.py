"""`Config.doubt_timeout` can be unlimited, wherever settings are written or stored."""

import json
import math
from dataclasses import replace
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner

from gossipgroups import Config, InvalidValue
from gossipgroups.cli.commands import gossipgroups
from gossipgroups.cli.options import node_options
from gossipgroups.settings.precedence import resolve_settings
from gossipgroups.settings.url import parse_url
from gossipgroups.tooz.options import read_options
from sims.schedules.document import BadDocument, dump, load
from tests.support.commands import connection_of
from tests.support.urls import format_url

LIMITED = "gossip://?doubt_timeout=30"
SPELLINGS = {
    **dict.fromkeys(["forever", "Never", "none", "None", "null", "inf", "Infinity", "unlimited"]),
    **{"0": 0, "90": 90, "1m30s": 90},
}


@pytest.mark.parametrize(("text", "value"), SPELLINGS.items())
def test_every_source_accepts_the_same_spellings_and_overrides_a_limit(monkeypatch, text, value):
    wanted, url = Config(doubt_timeout=value), f"gossip://?doubt_timeout={text}"
    monkeypatch.setenv("GOSSIPGROUPS_DOUBT_TIMEOUT", text)
    assert resolve_settings(None, {}, config=Config(doubt_timeout=30)).config == wanted
    monkeypatch.setenv("GOSSIPGROUPS_DOUBT_TIMEOUT", "30")
    assert resolve_settings(url, {}).config == wanted
    assert connection_of(node_options, LIMITED, "--set", f"doubt_timeout={text}").config == wanted
    assert read_options(urlsplit(LIMITED), {"doubt_timeout": text}).resolved.config == wanted
    assert parse_url(format_url(parse_url(url))) == parse_url(url)


def test_infinity_is_written_as_forever():
    assert "doubt_timeout=forever" in format_url(parse_url(LIMITED, {"doubt_timeout": math.inf}))
    assert read_options(urlsplit(LIMITED), {"doubt_timeout": math.inf}).resolved.config == Config()


@pytest.mark.parametrize("text", ["off", "no", "-1", "-inf", "nan"])
def test_words_that_could_also_mean_zero_are_refused(text):
    with pytest.raises(InvalidValue, match=r"Config\.doubt_timeout must be .* or 'forever', got"):
        parse_url(f"gossip://?doubt_timeout={text}")


def test_other_durations_cannot_be_unlimited():
    with pytest.raises(InvalidValue, match=r"Config\.drain_timeout must be"):
        parse_url("gossip://?drain_timeout=forever")


def test_plan_prints_no_limit_as_null():
    result = CliRunner().invoke(gossipgroups, "plan --nodes 3 --json --set doubt_timeout=inf")
    assert json.loads(result.stdout)["config"]["doubt_timeout"] is None


@pytest.mark.parametrize(("toml", "value"), [('"forever"', None), ("inf", None), ('"1m"', 60), ("0", 0)])
def test_a_scenario_keeps_the_value_in_its_saved_schedule(tmp_path, toml, value):
    scenario, saved = tmp_path / "scenario.toml", tmp_path / "saved.json"
    scenario.write_text(f"nodes = 2\nduration = 1\n[config]\ndoubt_timeout = {toml}\n")
    result = CliRunner().invoke(gossipgroups, ["simulate", str(scenario), "--schedule", str(saved)])
    assert result.exit_code == 0, result.output
    schedule = load(saved.read_text())
    assert schedule.config.doubt_timeout == value
    assert load(dump(schedule)) == schedule


def test_a_schedule_may_spell_out_no_limit():
    def with_value(value):
        head = {"seed": 1, "nodes": 2, "up": 2, "groups": ["red"], "steps": []}
        return load(json.dumps({**head, "config": {"doubt_timeout": value}}))

    assert with_value("forever") == with_value(None) == replace(with_value(5), config=Config())
    with pytest.raises(BadDocument, match='doubt_timeout must be a number or "forever", got "soon"'):
        with_value("soon")
