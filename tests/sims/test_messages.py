"""The `ask` step, and the checks that no mutation in `test_explore.py` reaches."""

import pytest

from gossipgroups.protocol.messaging.asker import Asker
from gossipgroups.protocol.messaging.messenger import Messenger
from sims.invariants import Broken
from sims.schedules import BadDocument, Schedule, dump, load, replay
from sims.schedules.steps import Ask, Fault, Operate, Wait

JOINS = (*(Operate("join or create", slot, "red") for slot in range(3)), Wait(1.0))


def schedule_of(*steps):
    return Schedule(1, 3, up=3, head_start=1.0, steps=(*JOINS, *steps, Wait(1.0)))


@pytest.mark.parametrize(
    ("handler", "outcome"),
    [("failing", "error"), ("hanging", "timeout"), ("missing", "no handler"), ("overloaded", "busy")],
)
def test_handler_determines_the_outcome(handler, outcome):
    schedule = schedule_of(Ask(0, "red", handler, timeout=0.5, count=2, interval=0.1))
    tally = replay(load(dump(schedule))).tally
    assert tally[f"ask {outcome}"] == 6
    assert tally["ask answered"] == tally["ask answered without faults"] == 9


def test_node_with_two_members_runs_its_handler_for_each():
    tally = replay(schedule_of(Operate("join", 1, "red", shared=True), Wait(1.0), Ask(0, "red"))).tally
    assert tally["ask answered"] - tally["ask answered without faults"] == 4


def test_paused_asker_may_exceed_its_timeout():
    steps = Ask(0, "red", "hanging", timeout=0.1), Wait(0.05), Fault("pause", 0)
    assert replay(schedule_of(*steps)).tally["ask timeout"] == 3


def test_schedule_without_calls_ends_without_any():
    assert replay(schedule_of()).tally["ask"] == 0


def lose_an_outcome(patch):
    original = Asker._end

    def mutant(self, request, outcome, value=b""):
        original(self, request, outcome, value)
        request.call.values.pop("member-1", None)

    patch.setattr(Asker, "_end", mutant)


def finish_twice(patch):
    original = Messenger.take_finished
    patch.setattr(Messenger, "take_finished", lambda self: 2 * original(self))


def never_expire(patch):
    patch.setattr(Asker, "_end_expired", lambda self, now: None)


def forget_what_was_sent(patch):
    original = Asker._send
    patch.setattr(Asker, "_send", lambda *call: (original(*call), call[1].call.sent.clear()))


def record_late_values(patch):
    original = Asker._end

    def mutant(self, request, outcome, value=b""):
        if request.call.is_finished:
            request.call.values[request.member] = request.call.failed[request.member] = value
        original(self, request, outcome, value)

    patch.setattr(Asker, "_end", mutant)


@pytest.mark.parametrize(
    ("bug", "message"),
    [
        (lose_an_outcome, "has values from"),
        (finish_twice, "finished twice"),
        (never_expire, "still open"),
        (forget_what_was_sent, "counts as unsent"),
        (record_late_values, "changed its outcomes"),
    ],
)
def test_injected_bug_is_reported(monkeypatch, bug, message):
    bug(monkeypatch)
    with pytest.raises(Broken, match=message):
        replay(schedule_of(Ask(0, "red"), Ask(0, "red", "hanging", timeout=0.5), Ask(0, "red", first=1)))


@pytest.mark.parametrize(
    ("field", "message"),
    [('"handler": "lazy"', "choose from prompt"), ('"count": 0', "'count'"), ('"size": 1024', "'size'")],
)
def test_invalid_step_is_rejected(field, message):
    step = f'{{"do": "ask", "place": 0, "group": "red", {field}}}'
    with pytest.raises(BadDocument, match=message):
        load(f'{{"seed": 1, "nodes": 1, "up": 1, "steps": [{step}]}}')
