"""gevent and eventlet replace what this library needs: it says so, and what works."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest

import gossipgroups as gg
from gossipgroups.green_threads import EVENTLET, GEVENT, describe_patch


@pytest.mark.parametrize(
    ("patcher", "asks", "thread", "advice"),
    [
        (GEVENT, "is_module_patched", "threading", "gevent has replaced .*patch_all"),
        (EVENTLET, "is_monkey_patched", "thread", "eventlet has replaced .*in a process without eventlet"),
    ],
)
def test_a_patched_program_is_told_what_works(
    monkeypatch: pytest.MonkeyPatch, patcher: str, asks: str, thread: str, advice: str
) -> None:
    replaced = {"time", thread}
    monkeypatch.setitem(sys.modules, patcher, SimpleNamespace(**{asks: replaced.__contains__}))
    with pytest.raises(gg.InvalidValue, match=advice):
        gg.get_coordinator("gossip://", "a").start()
    replaced.remove(thread)
    assert describe_patch() is None
