"""The states of a key rotation while some nodes run 0.9.0, which has one key for all its peers."""

import pytest

from tests.support.key_cluster import load_protocol
from tests.support.key_states import VISITOR, reachable_scenarios, scenario_of, violations
from tests.support.released_nodes import importer_of
from tests.tiers import defer

pytestmark = pytest.mark.usefixtures("untraced")

HOSTS = ["h0", "h1", "h2", VISITOR]
CASES = [(plan, size) for plan in ("rotate", "enable", "disable", "rotate twice") for size in (2, 3)]
IN_CI = [("rotate", 2), ("enable", 2)]


@pytest.fixture(scope="module")
def old():
    return load_protocol(importer_of("8b341762"))


@pytest.mark.parametrize(("plan", "size"), defer(CASES, to="extended", keep=IN_CI))
def test_upgrade_of_every_other_node_adds_no_violation(plan, size, old):
    hosts, added = [*HOSTS[:size], VISITOR], {}
    for scenario in reachable_scenarios(plan, size):
        for old_hosts in hosts[::2], hosts[1::2]:
            if found := violations(scenario, releases=dict.fromkeys(old_hosts, old)):
                before = violations(scenario, releases=dict.fromkeys(hosts, old))
                added |= {f"{scenario}, old {old_hosts}": found[clause] for clause in found.keys() - before}
    assert added == {}


def test_brief_start_splits_only_nodes_that_are_not_upgraded(old):
    scenario = scenario_of("enable", "- np", "visit", "n")
    assert "whole" in violations(scenario, releases={"h1": old})
    assert violations(scenario, releases={"h0": old, VISITOR: old}) == {}
