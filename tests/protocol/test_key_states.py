"""Every state of a key rotation that an operator can reach. `key_states.py` has the specification."""

import pytest

from gossipgroups.protocol.joining.key_trials import KeyTrials
from gossipgroups.protocol.key_choice import KeyChoice
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.wire.outbox import Outbox
from tests.jobs.rules.mutation import mutate
from tests.support.key_states import PLANS, reachable_scenarios, scenario_of, violations
from tests.tiers import defer

EXAMPLES = [
    ("rotate", "o no no", "stay", "n"),
    ("rotate", "o no n", "restart", "no"),
    ("rotate", "no no", "visit", "o"),
    ("rotate", "o n", "stay", "on"),
    ("rotate", "o n", "roll back"),
    ("enable", "- np", "visit", "n"),
    ("enable", "- np", "restart", "-"),
    ("enable", "- np", "complete"),
    ("enable", "np np", "stay", "-"),
    ("disable", "np pn -", "nothing"),
    ("rotate twice", "o xno x", "restart", "x"),
    ("enable and rotate", "- npx xnp", "nothing"),
]


def violations_by_scenario(scenarios, **options):
    return {str(scenario): found for scenario in scenarios if (found := violations(scenario, **options))}


@pytest.mark.parametrize("scenario", [scenario_of(*example) for example in EXAMPLES], ids=str)
def test_example_meets_the_specification(scenario):
    assert violations(scenario) == {}


def test_rolling_restart_keeps_a_host_without_keys():
    assert violations(scenario_of("enable", "- np np", "nothing"), restarts=True) == {}


@pytest.mark.stored_output
@pytest.mark.xfail(
    reason="a node can briefly drop a peer that it reaches only through a third node. No rule prevents that, "
    "although this seed no longer shows it",
    raises=AssertionError,
    strict=False,
)
def test_views_stay_whole_after_a_visitor_has_linked_two_clusters():
    scenario = scenario_of("rotate twice", "no x x", "stay", "xno")
    assert violations(scenario, has_sole_seed=True, seed=66) == {}


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("plan", PLANS)
@pytest.mark.parametrize("size", [2, *(pytest.param(size, marks=pytest.mark.extended) for size in (3, 4))])
def test_every_state_meets_the_specification(plan, size):
    assert violations_by_scenario(reachable_scenarios(plan, size)) == {}


@pytest.mark.long
@pytest.mark.parametrize("plan", defer(PLANS, to="extended", keep=["rotate"]))
@pytest.mark.parametrize("size", defer([2, 3], to="extended", keep=[2]))
@pytest.mark.parametrize("option", ["restarts", "has_sole_seed"])
def test_every_state_meets_the_specification_in_other_deployments(plan, size, option):
    assert violations_by_scenario(reachable_scenarios(plan, size), **{option: True}) == {}


MUTATIONS = {
    "start": (KeyChoice.key_for, "if heard in self.usable:", "if False:"),
    "whole": (KeyChoice.key_for, "if register is None:", "if True:"),
    "views": (KeyTrials.includes, "peer.node_id == WILDCARD_ID", "False"),
    "change": (Node._send_changes, "self._exchange.send(now)", "pass"),
    "secrecy": (Outbox.add_under_other_keys, "in self._chooser.usable", "in self._seals"),
    "best": (KeyChoice.key_for, "first_accepted(self.usable,", "first_accepted(self.usable[::-1],"),
    "shown": (KeyChoice.update, "is_waiting or is_plain_provisional", "is_plain_provisional"),
    "removal": (KeyChoice.update, "max(self._in_use, key=ids.index)", "ids[-1] if len(ids) > 1 else ids[0]"),
    "named": (KeyChoice.update, "if key_id is None", "if False"),
}
"""A fault that violates each clause."""


@pytest.mark.long
@pytest.mark.harness
@pytest.mark.parametrize("clause", MUTATIONS)
def test_clause_finds_a_fault(clause, monkeypatch):
    mutate(monkeypatch, *MUTATIONS[clause])
    assert any(clause in violations(scenario_of(*example)) for example in EXAMPLES)
