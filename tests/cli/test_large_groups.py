"""Tables of large groups stay short, while pipes and JSON stay complete."""

import json
import sys
from types import SimpleNamespace

import pytest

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
