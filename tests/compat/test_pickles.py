"""During an upgrade, a task queue can pass settings between processes of different releases."""

import json
import pickle
from dataclasses import asdict, dataclass

import pytest

from gossipgroups import Config, InvalidValue
from tests.support.releases import COMMITS, SINCE_0_3, Release, oldest_and_newest_in_ci

DUMP = "import pickle, gossipgroups; print(pickle.dumps(gossipgroups.Config(forget_after=7200)).hex())"
LOAD = """
import dataclasses, json, pickle, sys

print(json.dumps(dataclasses.asdict(pickle.loads(bytes.fromhex(sys.argv[1])))))
"""
DUMP_SUBCLASS = """
import dataclasses, pickle, gossipgroups

@dataclasses.dataclass(frozen=True)
class ConfigWithRetries(gossipgroups.Config):
    retries: int = 1

print(pickle.dumps(ConfigWithRetries(retries=9)).hex())
"""


@dataclass(frozen=True)
class ConfigWithRetries(Config):
    retries: int = 1


def config_from(commit, program=DUMP):
    return pickle.loads(bytes.fromhex(Release.from_git(commit).run("-c", program)))  # noqa: S301


@pytest.mark.parametrize("commit", oldest_and_newest_in_ci(SINCE_0_3))
def test_config_of_a_release_keeps_its_values(commit):
    assert config_from(commit) == Config(forget_after=7200)


@pytest.mark.parametrize("commit", oldest_and_newest_in_ci(SINCE_0_3))
def test_release_reads_the_fields_that_it_knows(commit):
    config = Config.wan()
    loaded = json.loads(Release.from_git(commit).run("-c", LOAD, pickle.dumps(config).hex()))
    assert loaded.items() <= asdict(config).items()


@pytest.mark.parametrize("commit", oldest_and_newest_in_ci(SINCE_0_3))
def test_subclass_keeps_its_own_fields(commit, monkeypatch):
    monkeypatch.setattr("__main__.ConfigWithRetries", ConfigWithRetries, raising=False)
    loaded = config_from(commit, DUMP_SUBCLASS)
    assert loaded == ConfigWithRetries(retries=9)
    assert pickle.loads(pickle.dumps(loaded)) == loaded  # noqa: S301


def test_config_with_fields_in_another_order_is_refused():
    with pytest.raises(InvalidValue, match="pass the URL instead"):
        config_from(COMMITS[1])
