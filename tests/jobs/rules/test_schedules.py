"""Intervals and cron lines, and the ticks that successive owners run when the clocks change."""

from datetime import UTC, datetime, timedelta
from itertools import takewhile
from zoneinfo import ZoneInfo

import pytest
from cronsim import CronSim
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups import InvalidValue
from gossipgroups.jobs.api.zones import find_zone
from gossipgroups.jobs.rules.schedules import NICKNAMES, parse_schedule
from gossipgroups.jobs.rules.tick_record import MAX_TIME, LastTick, Ticks, decode_ticks
from gossipgroups.jobs.rules.ticks import Ownership, Ticker
from tests.jobs.rules.stepping import SINGLE, peer

CHANGES = {
    "Europe/Berlin": ["2027-03-28 01:00", "2027-10-31 01:00"],
    "America/New_York": ["2027-03-14 07:00", "2027-11-07 06:00"],
    "Australia/Lord_Howe": ["2027-04-03 15:00", "2027-10-02 15:30"],  # by half an hour
    "America/Santiago": ["2027-04-04 03:00", "2027-09-05 04:00"],  # at midnight
    "America/Havana": ["2027-03-14 05:00", "2027-11-07 05:00"],
}
"""In UTC."""
LINES = [
    *("30 2 * * *", "30 1 * * *", "45 1 * * *", "15 2 * * *", "0 3 * * *", "0 0 * * *", "30 23 * * *"),
    *("0 * * * *", "*/20 * * * *", "10,40 0-3 * * *", "0 */2 * * *", "*/30 2 * * *", "30 0 * * SUN"),
]
MINUTE, HOUR = 60_000, 3_600_000
CONVERGED = Ownership(may_run=True, version=0, converged=1, is_writing=False)


def milliseconds(text):
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()) * 1000


@pytest.mark.parametrize("schedule", [900, 900.0, "900", "15m", " 15 min ", timedelta(minutes=15)], ids=repr)
def test_interval_ticks_at_its_multiples_however_it_is_written(schedule):
    timetable, moment = parse_schedule(schedule, UTC), milliseconds("2027-01-12 02:50")
    assert timetable == parse_schedule(900, ZoneInfo("Asia/Kathmandu"))
    assert (timetable.latest(moment), timetable.after(moment)) == (moment - 5 * MINUTE, moment + 10 * MINUTE)


@pytest.mark.parametrize("name", NICKNAMES)
def test_name_stands_for_its_line(name):
    assert parse_schedule(f" {name.upper()}\n", UTC) == parse_schedule(NICKNAMES[name], UTC)


@pytest.mark.parametrize(
    ("schedule", "text"),
    [
        *[
            (value, "must be an interval")
            for value in (0, -1, 0.01, 1e12, float("nan"), True, None, "", "soon")
        ],
        *[
            (line, "evenly")
            for line in ("*/90 * * * *", "*/7 * * * *", "0/45 * * * *", "0 */5 * * *", "0 0 */2 * *")
        ],
        *[(line, "five fields") for line in ("* * * *", "0 0 3 * * *", "@reboot")],
        ("0 3 1 * MON", "and also on that day of the week"),
        ("1M", "ambiguous"),
        ("0 24 * * *", "bad hour"),
        ("0 0 30 2 *", "day"),
    ],
    ids=repr,
)
def test_schedule_that_would_surprise_is_refused(schedule, text):
    with pytest.raises(InvalidValue, match=text):
        parse_schedule(schedule, UTC)


def test_zone_is_found_as_people_type_it():
    assert find_zone(" europe/berlin") == ZoneInfo("Europe/Berlin")
    with pytest.raises(InvalidValue, match="did you mean 'Europe/Berlin'"):
        find_zone("Europe/Berln")
    for zone in ("", "../etc/passwd", "Europe", None, 1):
        with pytest.raises(InvalidValue, match="'zone' must be a time zone"):
            find_zone(zone)


@st.composite
def nights(draw):
    zone = draw(st.sampled_from(sorted(CHANGES)))
    change = milliseconds(draw(st.sampled_from(CHANGES[zone])))
    moments = st.integers(-2 * HOUR, 2 * HOUR) | st.integers(-8, 8).map(lambda number: number * 15 * MINUTE)
    handovers = {change + moment for moment in draw(st.lists(moments, max_size=4))}
    return ZoneInfo(zone), change, handovers


@given(nights(), st.sampled_from(LINES), st.integers(0, 2000))
def test_successive_owners_run_the_ticks_of_cronsim_when_the_clocks_change(night, line, delay):
    """Each handover is to a new process, which knows only its predecessor's claim, and may come late."""
    zone, change, handovers = night
    start, end = change - 26 * HOUR + 1000, change + 26 * HOUR
    before, after = (datetime.fromtimestamp(moment / 1000, zone) for moment in (start, end))
    assert before.utcoffset() != after.utcoffset()
    expected = takewhile(
        lambda tick: tick < end, (int(one.timestamp()) * 1000 for one in CronSim(line, before))
    )

    ticker, wall, others, ran = Ticker(parse_schedule(line, zone), start), start, [], []
    while wall < end:
        ticker.step(others, CONVERGED, wall, wall / 1000)
        if wall in handovers:
            handovers.remove(wall)
            others, wall = [peer(SINGLE, ticks=ticker.published.encode())], wall + delay
            handovers = {moment for moment in handovers if moment >= wall}
            ticker = Ticker(parse_schedule(line, zone), wall)
        elif (tick := ticker.due) is not None:
            assert 0 <= wall - tick <= 4 * delay + 1
            ran.append(tick)
            ticker.start(tick, wall / 1000)
            ticker.finish(has_raised=False, version=0, now=wall / 1000)
        else:
            wall = min([max(wall + 1, round(ticker.deadline * 1000)), *handovers])
    assert ran == list(expected)


TIMES = st.integers(0, MAX_TIME - 1)


@given(st.builds(LastTick, st.integers(0, 2**32 - 1), TIMES, st.integers(0, 255)), TIMES, TIMES, TIMES)
def test_record_survives_a_round_trip_and_later_fields(last, since, next_tick, running):
    ticks = Ticks(last, 2**32 - 1, since, next_tick, running)
    assert decode_ticks(ticks.encode()) == decode_ticks(ticks.encode() + b"later") == ticks
    assert decode_ticks(ticks.encode()[:-1]) is None
    assert decode_ticks(ticks._replace(since=MAX_TIME).encode()) is None
