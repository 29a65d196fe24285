"""When a start waits, opens or fails, as tables. Every start begins at 0 s, with a timeout of 5 s."""

from dataclasses import replace
from math import inf

import pytest

from gossipgroups.protocol.joining.status import StartStatus
from gossipgroups.runtime.start_rules import Cause, Fail, Open, Policy, Stage, Wait, begin, decide

TIMEOUT = 5.0
SEEDS = Policy(TIMEOUT, has_seeds=True, start_alone=False, waits_for_seeds=False)
NO_SEEDS = replace(SEEDS, has_seeds=False)
START_ALONE = replace(SEEDS, start_alone=True)
BACKGROUND = replace(SEEDS, waits_for_seeds=True)

SILENT = StartStatus()
ALONE = StartStatus(is_alone=True)
SEED = StartStatus(is_seed=True)
LOCKED_OUT = SEED._replace(missing_key="9c41")
COOKIE = StartStatus(has_seed_cookie=True, accepted_datagrams=1)
RECORDS = COOKIE._replace(records=10, accepted_datagrams=2)
ACKED = RECORDS._replace(has_ack=True)
FLOODED = ACKED._replace(has_state=True)
JOINED = FLOODED._replace(has_joined=True)


def as_seed(status):
    return status._replace(is_seed=True)


def trickle(*, records_per_second):
    """Return the turns of a download that receives 1,000 bytes every second, and never ends."""
    return {
        second: ACKED._replace(
            records=10 + second * records_per_second,
            accepted_datagrams=2 + second,
            received_bytes=1000 * second,
        )
        for second in range(30)
    }


def play(policy, turns, *, resolved_at=0.0, join_by=TIMEOUT):
    """Return when and how a start ends, given the status after each turn. An endless wait gives its stage."""
    now, wait = 0.0, begin(policy, 0.0, join_by)
    while True:
        status = turns[max(time for time in turns if time <= now)]
        decision = decide(status, policy, now, wait, is_resolving=now < resolved_at)
        if not isinstance(decision, Wait):
            return now, decision
        if decision.stage is wait.stage:
            assert decision.until > now, "the loop would spin"
            now = min([decision.until, *(time for time in turns if time > now)])
            if now == inf:
                return now, decision.stage
        wait = decision


STARTS = {
    "a node opens when it has joined": (SEEDS, {0: SILENT, 2: JOINED}, 2, Open(needs_seed=True)),
    "a flood of changes delays it": (SEEDS, {0: FLOODED}, 5, Open(needs_seed=True)),
    "silent seeds fail it": (SEEDS, {0: SILENT}, 5, Fail(Cause.NO_ANSWER)),
    "closed seeds get the whole timeout": (SEEDS, {0: ALONE}, 5, Fail(Cause.NO_ANSWER)),
    "a cookie is no answer": (SEEDS, {0: COOKIE}, 5, Fail(Cause.NO_ANSWER)),
    "start_alone opens instead": (START_ALONE, {0: SILENT}, 5, Open(needs_seed=True)),
    # Optional peers.
    "no address is left to try": (NO_SEEDS, {0: ALONE}, 0, Open()),
    "silent peers get a grace": (NO_SEEDS, {0: SILENT}, 1, Open()),
    "turns do not renew the grace": (SEEDS, {0: SEED, 0.5: SEED}, 1, Open()),
    "a short timeout cuts the grace": (replace(NO_SEEDS, join_timeout=0.25), {0: SILENT}, 0.25, Open()),
    "a cookie extends the grace": (SEEDS, {0: SEED, 0.5: as_seed(COOKIE)}, 5, Open()),
    "a new seed begins its grace": (SEEDS, {0: SILENT, 3: SEED}, 4, Open()),
    "that grace ends at the timeout": (SEEDS, {0: SILENT, 4.5: SEED}, 5, Open()),
    # Keys.
    "a missing key fails even a seed": (SEEDS, {0: LOCKED_OUT}, 5, Fail(Cause.MISSING_KEY)),
    "start_alone ignores a missing key": (START_ALONE, {0: LOCKED_OUT}, 1, Open()),
    "so does a node with the state": (SEEDS, {0: FLOODED._replace(missing_key="9c41")}, 5, Open(True)),
    # Late downloads.
    "a download ends in its grace": (SEEDS, {0: ACKED, 6: JOINED}, 6, Open(needs_seed=True)),
    "records count before the ack": (SEEDS, {0: RECORDS, 6: JOINED}, 6, Open(needs_seed=True)),
    "start_alone gives it no grace": (START_ALONE, {0: ACKED}, 5, Open(needs_seed=True)),
    "a needed seed falls silent": (SEEDS, {0: ACKED}, 7, Fail(Cause.STALLED_DOWNLOAD)),
    "it falls silent after more records": (
        SEEDS,
        {0: ACKED, 6: ACKED._replace(records=20, accepted_datagrams=3)},
        8,
        Fail(Cause.STALLED_DOWNLOAD),
    ),
    "optional peers fall silent": (NO_SEEDS, {0: ACKED}, 7, Open()),
    "a download is slow": (SEEDS, trickle(records_per_second=1), 11, Fail(Cause.SLOW_DOWNLOAD, 1000)),
    "optional peers are slow": (NO_SEEDS, trickle(records_per_second=1), 11, Fail(Cause.SLOW_DOWNLOAD, 1000)),
    "datagrams bring no records": (SEEDS, trickle(records_per_second=0), 11, Fail(Cause.STALLED_DOWNLOAD)),
    "large datagrams are lost": (
        SEEDS,
        {0: ACKED._replace(loses_large_datagrams=True)},
        7,
        Fail(Cause.LARGE_DATAGRAMS_LOST),
    ),
    # Starts in the background.
    "a seed is awaited for ever": (BACKGROUND, {0: SILENT}, inf, Stage.SEED),
    "so is the key": (BACKGROUND, {0: LOCKED_OUT}, inf, Stage.SEED),
    "so is a stalled download": (BACKGROUND, {0: ACKED}, inf, Stage.SEED),
    "a late seed opens it": (BACKGROUND, {0: SILENT, 100: JOINED}, 100, Open()),
    "a late flood gets a new timeout": (BACKGROUND, {0: SILENT, 100: FLOODED}, 105, Open()),
    "a late lookup makes it a seed": (BACKGROUND, {0: SILENT, 100: SEED}, 101, Open()),
    "that seed then lacks a key": (BACKGROUND, {0: SILENT, 100: SEED, 100.5: LOCKED_OUT}, inf, Stage.SEED),
    "a seed's download has no limit": (
        BACKGROUND,
        {time: as_seed(status) for time, status in (trickle(records_per_second=1) | {30: JOINED}).items()},
        30,
        Open(),
    ),
}


@pytest.mark.parametrize(("policy", "turns", "time", "outcome"), STARTS.values(), ids=STARTS)
def test_start_ends(policy, turns, time, outcome):
    assert play(policy, turns) == (time, outcome)


@pytest.mark.parametrize(("resolved_at", "time"), [(3, 4), (inf, 5)])
def test_pending_lookup_extends_the_grace(resolved_at, time):
    assert play(SEEDS, {0: SEED, 3: SEED}, resolved_at=resolved_at) == (time, Open())


def test_optional_peers_get_their_grace_after_the_deadline():
    assert play(NO_SEEDS, {0: SILENT}, join_by=0.0) == (1, Open())


def test_last_lookup_cannot_make_a_seed_need_one():
    wait = decide(SEED, SEEDS, 1.0, begin(SEEDS, 0.0, TIMEOUT))
    assert decide(SILENT, SEEDS, 1.0, wait) == Open()


@pytest.mark.parametrize(
    ("policy", "status", "stages"),
    [
        (SEEDS, JOINED, []),
        (BACKGROUND, as_seed(JOINED), []),
        (BACKGROUND, JOINED, [Stage.SEED, Stage.OTHER_PEERS]),
    ],
)
def test_only_a_background_start_that_needs_a_seed_has_further_stages(policy, status, stages):
    decision, seen = begin(policy, 0.0, TIMEOUT), []
    while isinstance(decision := decide(status, policy, 0.0, decision), Wait):
        seen.append(decision.stage)
    assert seen == [Stage.LAST_LOOKUPS, *stages]
