"""The fault `lossy`: packet loss on the links of some nodes."""

import json
from itertools import permutations

import pytest
from click.testing import CliRunner

from gossipgroups.cli.simulate.command import simulate
from gossipgroups.cli.simulate.document import build
from gossipgroups.cli.simulate.network import ScenarioNetwork
from gossipgroups.cli.simulate.views import Views
from sims.run.command import run


def scenario_of(*arguments):
    return simulate.make_context("simulate", list(arguments)).params["scenario"]


def test_flag_and_file_describe_the_same_fault(tmp_path):
    (file := tmp_path / "scenario.toml").write_text(
        'zones = ["a=b", "c"]\n[[fault]]\nlossy = "a=b"\nloss = "30%"\nfor = "1m"\nat = "5s"'
    )
    scenario = scenario_of(str(file))
    assert scenario == scenario_of("--zones", "a=b,c", "--lossy", "a=b=0.3:1m@5s")
    assert scenario.phases[-1].title == "lose 30% of the packets of a=b for 60 s"


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ('lossy = "node1"', 'add loss = "30%"'),
        ('lossy = "node1"\nloss = 30', "such as 2% or a fraction such as 0.02, got 30\n"),
        ('lossy = "node1"\nloss = 0.3\nbatch = 2', "lossy does not take 'batch'; remove it\n"),
        ("nodes = 2\nloss = 0.3", 'as in kill = 2 or cut = "zone1"\n'),
        ('kind = "kill"\nnodes = 2', "it names no kind of fault; add one of kill"),
        ("crash = 2", "did you mean 'kill'"),
        ('cut = "node1"\nloss = 0.3', "To set the scenario's loss, move it to the top"),
    ],
)
def test_invalid_fault_is_refused(tmp_path, fault, message):
    (file := tmp_path / "scenario.toml").write_text(f"[[fault]]\n{fault}")
    result = CliRunner().invoke(simulate, [str(file)])
    assert (result.exit_code, message in result.stderr) == (2, True)


def test_link_has_the_highest_loss_of_its_ends_and_keeps_its_latency():
    faults = [{"lossy": "zone1", "loss": 0.3, "at": 1}, {"lossy": "node2-3", "loss": 0.5, "at": 1}]
    scenario = build({"nodes": 6, "zones": 2, "zone_latency": "9ms", "loss": 0.02, "fault": faults})
    network = ScenarioNetwork(scenario, 0)
    outages = [phase.outages[0] for phase in scenario.phases[-2:]]
    for active, losses in ((outages, [0.3, 0.5, 0.5, 0.02, 0.3, 0.02]), ([], [0.02] * 6)):
        network.set_losses(active)
        for one, other in permutations(range(6), 2):
            line = network._udp.medium.between[f"10.0.0.{one + 1}", f"10.0.0.{other + 1}"]
            assert line.loss == max(losses[one], losses[other])
            assert line.latency == (scenario.latency if one % 2 == other % 2 else scenario.zone_latency)


def test_leave_over_a_lossy_link_is_false_and_counts_for_that_fault():
    faults = [{"lossy": "node1", "loss": 0.5, "at": 1, "for": 20}, {"pause": "node1", "at": 15, "for": 1}]
    faults.append({"kill": "node4", "at": 2})
    views = Views(build({"nodes": 4, "fault": faults}))
    for observer, subject in ((1, 0), (1, 2)):
        views.callback(-1, observer, subject, joined=True, converged=True)
    for observer, subject in ((1, 0), (1, 2)):
        views.callback(5, observer, subject, joined=False, converged=True)
    lossy, kill = views.figures[2, False], views.figures[3, False]
    assert (lossy.false_leaves, lossy.evicted, kill.evicted) == (1, {0}, {2})


@pytest.mark.long
@pytest.mark.parametrize("command", [simulate, run], ids=["coordinators", "engine"])
def test_total_loss_evicts_only_across_the_lossy_links_until_it_ends(command):
    result = CliRunner().invoke(command, "--json --nodes 3 --lossy node3=100%:15s@1s --duration 35s")
    phase = json.loads(result.stdout)["phases"][-1]
    affected, others = phase["sides"]["affected"], phase["sides"]["others"]
    assert phase["evicted"] == ["node1", "node2", "node3"]
    assert (affected["false_leaves"], others["false_leaves"]) == (2, 2)
    assert (affected["unrecovered_runs"], others["unrecovered_runs"]) == (0, 0)
