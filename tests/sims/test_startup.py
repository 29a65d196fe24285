"""The benchmark of start-up times."""

import pytest
from click.testing import CliRunner

from gossipgroups import get_coordinator
from sims import startup

pytestmark = [pytest.mark.long, pytest.mark.harness]


def test_command_measures_every_kind_of_process():
    result = CliRunner().invoke(startup.main, ["--runs", "1"])
    assert result.exit_code == 0, result.output
    for kind in ("without bytecode", "with bytecode", "package preloaded", "get_coordinator preloaded"):
        assert kind in result.output


def test_preloaded_module_is_that_of_get_coordinator():
    assert get_coordinator.__module__ == startup.RUNTIME_MODULE


def test_process_without_bytecode_keeps_only_that_of_the_standard_library(tmp_path):
    def cached(name):
        return {path.parent.name for path in (tmp_path / name).rglob("*.pyc")}

    startup.prepare_cases(tmp_path)["without bytecode"]()
    packages = {"logging", "msgpack", "gossipgroups"}
    assert packages <= cached("complete")
    assert packages & cached("standard") == {"logging"}
