"""Structured log fields, lazy formatting and lifecycle messages."""

import ast
import json
import logging
import re
from dataclasses import fields
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

import gossipgroups
from gossipgroups import open_coordinator
from gossipgroups.process.logs import FieldLogger
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.runtime.logs.node_log import LINES
from gossipgroups.testing import SimulatedNetwork

ROOT = Path(gossipgroups.__file__).parent
DOCUMENT = (ROOT.parent / "docs" / "monitoring.md").read_text("utf-8")
STANDARD = {*vars(logging.makeLogRecord({})), "message", "asctime"}
LEVELS = ("debug", "info", "warning", "error", "exception", "log")


@cache
def calls() -> list[tuple[str, ast.Call]]:
    """Return every logging call in the library, with its source location."""
    return [
        (f"{path.relative_to(ROOT)}:{node.lineno}", node)
        for path in ROOT.rglob("*.py")
        if "FieldLogger" not in (source := path.read_text("utf-8")) and "logger" in source
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Attribute)
        and node.func.attr in LEVELS
        and ast.unparse(node.func.value) == "logger"
    ]


def test_fields_are_documented_and_not_reserved() -> None:
    section = DOCUMENT.split("### JSON logs")[1].split("\n#")[0]
    rows = [line.split("|")[1] for line in section.splitlines() if line.startswith("| `")]
    documented = {name for row in rows for name in re.findall(r"`(\w+)`", row)}
    used = {keyword.arg for _, call in calls() for keyword in call.keywords if keyword.arg} - {"exc_info"}
    used |= {field.name for event in LINES for field in fields(event)} - {"name"}
    assert used == documented
    assert not used & STANDARD


def message_source(location: str, call: ast.Call) -> str:
    """Return the source of a logging call, and of the function of its module that chooses the message."""
    sources = [ast.unparse(call)]
    if call.args and isinstance(call.args[0], ast.Call):
        chooser = ast.unparse(call.args[0].func)
        module = ast.parse((ROOT / location.partition(":")[0]).read_text("utf-8"))
        sources += [ast.unparse(node) for node in module.body if getattr(node, "name", None) == chooser]
    return "\n".join(sources)


def test_every_placeholder_has_a_field() -> None:
    for location, call in calls():
        given = {keyword.arg for keyword in call.keywords}
        named = set(re.findall(r"%\((\w+)\)", message_source(location, call)))
        assert named <= given, location
    for event, (_, text) in LINES.items():
        assert set(re.findall(r"%\((\w+)\)", text)) <= {field.name for field in fields(event)} | {"node"}


def test_fields_are_json_serialisable(caplog: pytest.LogCaptureFixture) -> None:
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


def test_disabled_level_formats_nothing() -> None:
    class Value:
        def __str__(self) -> str:
            raise AssertionError("formatted although the level is disabled")

    FieldLogger("gossipgroups.test").debug("%(error)s", error=Value())


def test_fields_set_by_application_are_preserved(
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


def test_unprintable_value_does_not_raise(caplog: pytest.LogCaptureFixture) -> None:
    class Row:
        def __repr__(self) -> str:
            raise RuntimeError("detached")

        def on_event(self, event: object) -> None:
            """A bound method's repr includes that of its instance."""

    FieldLogger("gossipgroups.test").warning("%(callback)s failed", callback=Row().on_event)
    assert caplog.messages == ["<unprintable method> failed"]


async def run_partition(seconds: float = 60) -> None:
    """Run two coordinators through a temporary partition."""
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


async def test_node_lifecycle_is_logged_at_info(
    caplog: pytest.LogCaptureFixture, autojump_clock: MockClock
) -> None:
    caplog.set_level(logging.INFO, "gossipgroups")
    await run_partition()
    lines = [record.getMessage() for record in caplog.records if getattr(record, "coordinator", "") == "a"]
    wanted = [
        "has started at 10.0.0.1:7946",
        "is ready, with 0 other",
        "'b' joined at 10.0.0.2:7946",
        "'b' at 10.0.0.2:7946 is dead or unreachable",
        "'b' joined at 10.0.0.2:7946",
        "'b' at 10.0.0.2:7946 has stopped",
        "has stopped",
    ]
    remaining = iter(lines)
    for fragment in wanted:
        assert any(fragment in line for line in remaining), fragment
    assert not any(record.levelno < logging.INFO for record in caplog.records)
    assert all(
        json.dumps({name: vars(record)[name] for name in vars(record).keys() - STANDARD})
        for record in caplog.records
    )


async def test_status_change_reasons_are_logged_at_debug(
    caplog: pytest.LogCaptureFixture, autojump_clock: MockClock
) -> None:
    caplog.set_level(logging.DEBUG, "gossipgroups")
    await run_partition()
    found = [
        vars(record)
        for record in caplog.records
        if record.levelno == logging.DEBUG and hasattr(record, "why")
    ]
    changes = [
        (record["status"], record["why"], record["by"]) for record in found if record["coordinator"] == "a"
    ]
    assert ("suspect", "no answer", ["a"]) in changes
    assert ("dead", "suspicion timed out", ["a"]) in changes
    assert ("alive", "refuting an accusation", ["b"]) in changes
