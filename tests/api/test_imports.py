"""What `import gossipgroups` gives, though it imports what runs a node only when that is used."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest

import gossipgroups
from gossipgroups.green_threads import EVENTLET
from tests.cli.test_commands import run_code


def test_all_public_names_can_be_imported() -> None:
    done = run_code(
        "from gossipgroups import *; import gossipgroups; print(set(gossipgroups.__all__) - set(dir()))"
    )
    assert (done.stdout, done.stderr) == ("set()\n", "")
    assert set(gossipgroups.__all__) <= set(dir(gossipgroups))


@pytest.mark.parametrize("used", ["blocking.get_coordinator", "coordinator.Coordinator"])
def test_modules_need_no_import_of_their_own(used: str) -> None:
    done = run_code(f"import gossipgroups; gossipgroups.{used}")
    assert (done.returncode, done.stderr) == (0, "")


def test_a_name_that_does_not_exist_is_an_error() -> None:
    with pytest.raises(AttributeError, match="module 'gossipgroups' has no attribute 'get_cordinator'"):
        _ = gossipgroups.get_cordinator  # type: ignore[attr-defined]


def test_after_a_patch_by_eventlet_the_first_use_says_what_works(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, EVENTLET, SimpleNamespace(is_monkey_patched=lambda name: True))
    monkeypatch.delitem(vars(gossipgroups), "get_coordinator", raising=False)
    with pytest.raises(ImportError, match="in a process without eventlet"):
        _ = gossipgroups.get_coordinator
