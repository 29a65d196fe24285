"""The source of small programs for the standalone search."""

HEADER = """
import os, pathlib, time, unittest
import pytest, trio
from hypothesis import example, given, settings
from gossipgroups.testing import Crash, Schedule
from gossipgroups.testing.strategies import PATIENT, schedules

HOSTS = ("one", "two", "three")
CRASHES = schedules(HOSTS, faults=[Crash])

async def program(host):
    await trio.sleep_forever()

def two_are_up(up):
    return len(up) > 1

def play(schedule, check=None):
    schedule.play(program, after_calm=check, within=1)

def log(line):
    with open("log", "a") as file:
        print(line, file=file)
"""
BREAKS = """
@settings(PATIENT, max_examples=20)
@given(CRASHES)
def test_it(schedule):
    play(schedule, two_are_up)
"""
