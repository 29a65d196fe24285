"""Checks the manual's recipe for making up missed nights."""

import asyncio
import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from types import SimpleNamespace

import pytest

import gossipgroups
from gossipgroups.testing import Crash, Partition, Schedule, Start, Step, Stop, Wait
from tests.docs.terminal import terminal
from tests.support.manual import ROOT, blocks_of
from tests.support.waiting import LIMIT, wait_until

(PROGRAM,) = (block.code for block in blocks_of(ROOT / "docs/jobs.md") if "# nightly.py" in block.code)
HOSTS = ("alpha", "beta")
IMPATIENT = gossipgroups.Config(doubt_timeout=0)
FIRST_RUN = datetime(2023, 11, 15, 3, tzinfo=UTC)
"""The first 03:00 after the start of virtual time."""


@dataclass(frozen=True, repr=False)
class SetClocks(Step):
    """Set all wall clocks to `seconds` after the first run is due, to spare the simulation a night."""

    seconds: float

    def take(self, cluster):
        offset = (FIRST_RUN - datetime.now(UTC)).total_seconds() + self.seconds
        for host in HOSTS:
            cluster.network.set_clock_offset(host, offset)


def execute(statement, *values):
    with closing(sqlite3.connect("shop.db", timeout=LIMIT)) as database, database:
        return [value for (value,) in database.execute(statement, values)]


def make_run_due():
    """Record the night before the latest as the last run. Another becomes due if the test spans 03:00."""
    execute("CREATE TABLE last_runs (job TEXT PRIMARY KEY, day TEXT)")
    execute("INSERT INTO last_runs VALUES ('report', date('now', '-3 hours', '-1 day'))")
    return execute("SELECT date(day, '+1 day') FROM last_runs")[0]


@pytest.fixture(autouse=True)
def _database(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    execute("CREATE TABLE reports (day TEXT)")


@pytest.fixture
def load(monkeypatch):
    """Return a function that imports the listing with a given `write_report`."""

    def load(write_report):
        monkeypatch.setitem(sys.modules, "reports", SimpleNamespace(write_report=write_report))
        exec(PROGRAM, names := {"__name__": "nightly"})  # noqa: S102 - our own manual
        return SimpleNamespace(**names)

    return load


def restarts(end):
    """Restart each host in turn, so that the job moves whichever has it."""
    return [step for host in HOSTS for step in (end(host), Wait(3), Start(host), Wait(3))]


DOWN, UP = [*map(Crash, HOSTS)], [*map(Start, HOSTS)]
CASES = {
    "not due": ([SetClocks(-60), *restarts(Stop)], 0),
    "deployments at and after the hour": ([SetClocks(-4), *restarts(Stop), *restarts(Stop)], 1),
    "kills at and after the hour": ([SetClocks(-4), *restarts(Crash), *restarts(Crash)], 1),
    "down at the hour": ([SetClocks(-1), *DOWN, Wait(5), *UP], 1),
    "down for three nights": ([*DOWN, SetClocks(2 * 86_400 + 5), *UP, Wait(20)], 3),
}


@pytest.mark.parametrize("case", CASES)
def test_each_night_runs_once(load, case):
    steps, nights = CASES[case]
    runs = []
    nightly = load(lambda database, day: runs.append((day, datetime.now(UTC))))
    Schedule(HOSTS, tuple(steps)).play(lambda host: nightly.main(), backend="asyncio", within=12)
    hours = [FIRST_RUN + timedelta(days=night) for night in range(nights)]
    assert [day for day, _ in runs] == [hour.date().isoformat() for hour in hours]
    assert all(started >= hour for (_, started), hour in zip(runs, hours, strict=True))


def test_clock_that_is_days_ahead_runs_those_nights_early_and_once(load):
    runs = []
    nightly = load(lambda database, day: runs.append(day))
    steps = SetClocks(86_400), Wait(25), SetClocks(-60), Wait(12), SetClocks(0), Wait(12)
    Schedule(HOSTS, steps).play(lambda host: nightly.main(), backend="asyncio", within=1)
    assert runs == ["2023-11-15", "2023-11-16"]


def test_two_owners_in_a_partition_run_a_night_once(load, monkeypatch):
    runs, pollers = [], set()
    nightly = load(lambda database, day: runs.append(day))
    names = nightly.main.__globals__

    def run_if_due():
        if datetime.now(UTC) >= FIRST_RUN:
            pollers.add(asyncio.current_task())
        nightly.run_if_due()

    names["run_if_due"] = run_if_due
    monkeypatch.setattr(
        gossipgroups, "get_coordinator", partial(gossipgroups.get_coordinator, config=IMPATIENT)
    )
    steps = Partition({"alpha"}), Wait(40), SetClocks(-1), Wait(12)
    Schedule(HOSTS, steps).play(lambda host: nightly.main(), backend="asyncio", within=1)
    assert (len(pollers), runs) == (2, ["2023-11-15"])


def test_run_that_raises_is_repeated(load):
    attempts = []

    def write_report(database, day):
        database.execute("INSERT INTO reports VALUES (?)", [day])
        attempts.append(day)
        if len(attempts) == 1:
            raise ConnectionError("the mail server is down")

    nightly = load(write_report)
    Schedule(HOSTS, (SetClocks(0), Wait(12))).play(lambda host: nightly.main(), backend="asyncio", within=5)
    assert (attempts, execute("SELECT day FROM reports")) == (2 * ["2023-11-15"], ["2023-11-15"])


def test_second_owner_skips_a_run_that_is_in_progress(load, monkeypatch):
    day, runs, second = make_run_due(), [], []
    has_begun, connect = threading.Event(), sqlite3.connect

    def traced_connect(*arguments, **options):
        database = connect(*arguments, **options)
        database.set_trace_callback(lambda statement: statement.startswith("INSERT") and has_begun.set())
        return database

    def write_report(database, day):
        runs.append(day)
        if len(runs) == 1:
            monkeypatch.setattr(sqlite3, "connect", traced_connect)
            second.append(pool.submit(nightly.run_if_due))
            assert has_begun.wait(LIMIT)

    nightly = load(write_report)
    with ThreadPoolExecutor() as pool:
        nightly.run_if_due()
        second[0].result()
    assert runs.count(day) == 1


REPORTS = """
import os, signal

def write_report(database, day):
    database.execute("INSERT INTO reports VALUES (?)", [day])
    print("emailed", day)
    if not os.path.exists("signalled"):
        open("signalled", "w").close()
        os.kill(os.getpid(), signal.{name})
"""


@pytest.mark.usefixtures("own_runtime_directory")
@pytest.mark.parametrize(("name", "emails"), [("SIGKILL", [1, 1]), ("SIGTERM", [0, 1])])
def test_only_a_kill_in_mid_run_repeats_the_effects_outside_the_database(tmp_path, name, emails):
    day = make_run_due()
    (tmp_path / "nightly.py").write_text(PROGRAM, "utf-8")
    (tmp_path / "reports.py").write_text(REPORTS.format(name=name), "utf-8")
    with (
        terminal(["python", "nightly.py", "a"], tmp_path) as (_, a_lines),
        terminal(["python", "nightly.py", "b"], tmp_path) as (_, b_lines),
    ):
        wait_until(lambda: execute("SELECT day FROM reports"), lambda: a_lines() + b_lines())
    assert execute("SELECT count(*) FROM reports WHERE day = ?", day) == [1]
    assert sorted(lines().count(f"emailed {day}") for lines in (a_lines, b_lines)) == emails
