"""Tables of large groups stay short, while pipes and JSON stay complete."""

import io
import json
import sys
from types import SimpleNamespace

import pytest
from rich.cells import cell_len

from gossipgroups.cli import console
from gossipgroups.cli.query import show

NAMES = [f"agent-{number:03}" for number in range(120)]


@pytest.fixture(autouse=True)
def source(monkeypatch):
    member = {"address": "127.0.0.1:1", "status": "alive", "node_id": "00", "capabilities": None}
    rows = {
        "groups": [{"group_id": "g", "members": len(NAMES), "member_ids": NAMES}],
        "members": [member | {"member_id": name} for name in NAMES],
    }
    monkeypatch.setattr(show, "choose_source", lambda *_: SimpleNamespace(read=rows.get))


def test_groups_names_only_the_first_members(capsys):
    show.show_groups(None, None, as_json=False)
    assert "agent-007 and 112 more" in capsys.readouterr().out
    show.show_groups(None, None, as_json=True)
    assert json.loads(capsys.readouterr().out)[0]["member_ids"] == NAMES


@pytest.mark.parametrize(
    ("is_terminal", "as_json", "shown"), [(True, False, 100), (True, True, 120), (False, False, 120)]
)
def test_members_is_cut_only_in_a_terminal(is_terminal, as_json, shown, capsys, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    show.show_members(None, None, "g", as_json)
    output = capsys.readouterr().out
    assert output.count("agent-") == shown
    assert ("and 20 more" in output) is (shown == 100)


COLUMNS = ("name", "count", "note")
AWKWARD_LINES = [
    ("日本語", "1", "[bold]markup[/] :smile:"),
    ("e\u0301 🐍", "1000", ""),
    ("\x1b[2J\r\n\t\x9b", "22", "\u202eevil\udcff"),
    ("plain", "3", "two  spaces"),
]


def printed(monkeypatch, lines, *, encoding="utf-8", is_terminal=False):
    stream = io.TextIOWrapper(io.BytesIO(), encoding)
    stream.isatty = lambda: is_terminal
    monkeypatch.setattr(sys, "stdout", stream)
    show.print_rows([{}], False, COLUMNS, lines, numbers=("count",))
    return stream.buffer.getvalue().decode(encoding)


@pytest.mark.parametrize("lines", [AWKWARD_LINES, AWKWARD_LINES[-1:], [("\x1b[2J", "1", "a\nb")], []])
def test_piped_table_equals_that_of_rich(lines, capsys, monkeypatch):
    console.open_console().print(console.table(COLUMNS, lines, ("count",)))
    expected = capsys.readouterr().out
    monkeypatch.setattr(console, "table", None)  # it is slow for large groups
    assert printed(monkeypatch, lines) == expected


@pytest.mark.parametrize("encoding", ["ascii", "latin-1"])
def test_piped_table_escapes_what_its_encoding_lacks(encoding, monkeypatch):
    lines = printed(monkeypatch, AWKWARD_LINES, encoding=encoding).splitlines()
    assert lines[2].startswith(r"\u65e5\u672c\u8a9e ")
    assert len(set(map(len, lines))) == 1


def test_table_wraps_in_a_narrow_terminal(monkeypatch):
    monkeypatch.setenv("COLUMNS", "30")
    monkeypatch.setenv("TERM", "xterm")
    _, _, *body = printed(monkeypatch, AWKWARD_LINES, is_terminal=True).splitlines()
    assert len(body) > len(AWKWARD_LINES)
    assert all(line.isprintable() and cell_len(line) <= 30 for line in body)
