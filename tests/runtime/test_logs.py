"""Log records have the values of their lines as fields, and nothing is made for lines that nobody reads."""

from __future__ import annotations

import ast
import json
import logging
import re
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

import gossipgroups
from gossipgroups import open_coordinator
from gossipgroups.logs import FieldLogger
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.runtime.node_log import LINES
from gossipgroups.testing import SimulatedNetwork

ROOT = Path(gossipgroups.__file__).parent
DOCUMENT = (ROOT.parent / "docs" / "troubleshooting.md").read_text("utf-8")
STANDARD = {*vars(logging.makeLogRecord({})), "message", "asctime"}
LEVELS = ("debug", "info", "warning", "error", "exception", "log")


def calls() -> list[tuple[str, ast.Call]]:
    """All calls that write a line, with their places."""
    return [
        (f"{path.relative_to(ROOT)}:{node.lineno}", node)
        for path in ROOT.rglob("*.py")
        if "FieldLogger" not in (source := path.read_text("utf-8"))
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Attribute)
        and node.func.attr in LEVELS
        and ast.unparse(node.func.value) == "logger"
    ]


def test_all_fields_are_documented_and_free() -> None:
    section = DOCUMENT.split("### JSON logs")[1].split("\n### ")[0]
    rows = [line.split("|")[1] for line in section.splitlines() if line.startswith("| `")]
    documented = {name for row in rows for name in re.findall(r"`(\w+)`", row)}
    used = {word.arg for _, call in calls() for word in call.keywords if word.arg} - {"exc_info"}
    used |= {each.name for event in LINES for each in fields(event)} - {"name"}
    assert used == documented
    assert not used & STANDARD


def test_each_name_in_a_line_is_one_of_its_fields() -> None:
    for place, call in calls():
        given = {word.arg for word in call.keywords}
        named = set(re.findall(r"%\((\w+)\)", ast.unparse(call)))
        assert named <= given, place
    for event, (_, text) in LINES.items():
        assert set(re.findall(r"%\((\w+)\)", text)) <= {each.name for each in fields(event)} | {"node"}


def test_a_line_has_its_values_as_fields_that_json_can_have(caplog: pytest.LogCaptureFixture) -> None:
    values: dict[str, Any] = {
        "address": Address("::1", 7),
        "node_id": NodeId(b"\x01" * 8),
        "by": ("a", "b"),
        "error": ValueError("no"),
        "count": 3,
        "node": None,
    }
    FieldLogger("gossipgroups.test").warning("%(count)d at %(address)s", **values)
    (record,) = caplog.records
    assert record.getMessage() == "3 at [::1]:7"
    assert record.filename == "test_logs.py"
    assert {name: getattr(record, name) for name in values} == {
        "address": "[::1]:7",
        "node_id": "01" * 8,
        "by": ["a", "b"],
        "error": "no",
        "count": 3,
        "node": None,
    }


def test_nothing_is_made_for_a_level_that_is_off() -> None:
    class Value:
        def __str__(self) -> str:
            raise AssertionError("nobody reads it")

    FieldLogger("gossipgroups.test").debug("%(error)s", error=Value())


def test_a_field_that_the_program_has_set_itself_stays(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    make = logging.getLogRecordFactory()

    def make_with_node(*arguments: Any, **more: Any) -> logging.LogRecord:
        record = make(*arguments, **more)
        record.node = "host of the program"
        return record

    monkeypatch.setattr(logging, "_logRecordFactory", make_with_node)
    FieldLogger("gossipgroups.test").warning("%(node)s has %(count)d", node="a", count=3)
    (record,) = caplog.records
    assert record.getMessage() == "a has 3"
    assert (vars(record)["node"], vars(record)["count"]) == ("host of the program", 3)


def test_a_value_that_cannot_be_shown_stops_nobody(caplog: pytest.LogCaptureFixture) -> None:
    class Row:
        def __repr__(self) -> str:
            raise RuntimeError("detached")

        def on_event(self, event: object) -> None:
            """Its text has that of the row."""

    FieldLogger("gossipgroups.test").warning("%(callback)s failed", callback=Row().on_event)
    assert caplog.messages == ["<method that cannot be shown> failed"]


async def live(seconds: float = 60) -> None:
    """Run two coordinators, of which one is cut off for a while."""
    with SimulatedNetwork(seed=1, hosts=["a", "b"]) as network:
        async with (
            open_coordinator("a", bind="10.0.0.1:7946", seeds=()),
            open_coordinator("b", bind="10.0.0.2:7946", seeds=["a:7946"]),
        ):
            await trio.sleep(1)
            network.partition({"a"}, {"b"})
            await trio.sleep(seconds)
            network.heal()
            await trio.sleep(seconds)


async def test_the_life_of_a_node_is_there(
    caplog: pytest.LogCaptureFixture, autojump_clock: MockClock
) -> None:
    caplog.set_level(logging.INFO, "gossipgroups")
    await live()
    lines = [each.getMessage() for each in caplog.records if getattr(each, "coordinator", "") == "a"]
    wanted = [
        "has started at 10.0.0.1:7946",
        "is ready, with 0 other",
        "'b' has joined at 10.0.0.2:7946",
        "'b' at 10.0.0.2:7946 is dead or cut off",
        "'b' has joined at 10.0.0.2:7946",
        "'b' at 10.0.0.2:7946 has stopped",
        "has stopped",
    ]
    left = iter(lines)
    for each in wanted:
        assert any(each in line for line in left), each
    assert not any(each.levelno < logging.INFO for each in caplog.records)
    assert all(
        json.dumps({name: vars(each)[name] for name in vars(each).keys() - STANDARD})
        for each in caplog.records
    )


async def test_its_reasons_are_there_for_whoever_looks_closer(
    caplog: pytest.LogCaptureFixture, autojump_clock: MockClock
) -> None:
    caplog.set_level(logging.DEBUG, "gossipgroups")
    await live()
    found = [vars(each) for each in caplog.records if each.levelno == logging.DEBUG and hasattr(each, "why")]
    of_b = [(each["status"], each["why"], each["by"]) for each in found if each["coordinator"] == "a"]
    assert ("suspect", "no answer", ["a"]) in of_b
    assert ("dead", "it has not refuted in time", ["a"]) in of_b
    assert ("alive", "it refutes what others hold it for", ["b"]) in of_b
