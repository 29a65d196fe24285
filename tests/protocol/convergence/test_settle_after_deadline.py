"""`Settle` does not claim convergence for a change that was reported at its deadline."""

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.convergence.operations import Done
from gossipgroups.protocol.groups.rules import Create, Delete, Join, Leave, Settle, Update
from tests.support.nodes import NOTHING, Wire

# The paused peer must stay alive for several deadlines.
CONFIG = Config.lan().but(
    convergence_deadline=1.0, probe_period=20.0, probe_timeout=10.0, probe_timeout_min=10.0
)


def converges(wire, command):
    node = wire.nodes[0]
    number = wire.submit(node, command)
    wire.run(CONFIG.convergence_deadline + 0.01)
    (done,) = [
        outcome for outcome in wire.outcomes[node] if isinstance(outcome, Done) and outcome.number == number
    ]
    return done.converged


@pytest.mark.long
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize(
    "change",
    [Update("g", "a", b"\x01"), Join("g", "b", NOTHING), Leave("g", "a"), Create("new"), Delete("empty")],
    ids=lambda change: type(change).__name__,
)
def test_settle_is_false_until_every_live_peer_has_the_change(seed, change):
    wire = Wire(3, seed=seed, config=CONFIG)
    wire.run(1)
    for command in Create("empty"), Create("unrelated"), Join("g", "a", NOTHING, create=True):
        assert converges(wire, command)
    wire.pause(wire.nodes[2])
    assert not converges(wire, change)
    reported = list(wire.events[wire.nodes[0]])

    assert not converges(wire, Settle(change.group))
    assert not converges(wire, Settle(None))
    assert converges(wire, Settle("unrelated"))

    wire.resume(wire.nodes[2])
    assert converges(wire, Settle(change.group))
    assert converges(wire, Settle(None))
    assert wire.events[wire.nodes[0]] == reported
