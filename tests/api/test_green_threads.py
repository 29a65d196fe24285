"""Monkey-patching by gevent or eventlet is rejected with advice."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest

import gossipgroups as gg
from gossipgroups.green_threads import EVENTLET, GEVENT, describe_patch


@pytest.mark.parametrize(
    ("patcher", "predicate", "thread", "advice"),
    [
        (GEVENT, "is_module_patched", "threading", "gevent has replaced .*patch_all"),
        (EVENTLET, "is_monkey_patched", "thread", "eventlet has replaced .*in a process without eventlet"),
    ],
)
def test_monkey_patching_is_rejected_with_advice(
    monkeypatch: pytest.MonkeyPatch, patcher: str, predicate: str, thread: str, advice: str
) -> None:
    replaced = {"time", thread}
    monkeypatch.setitem(sys.modules, patcher, SimpleNamespace(**{predicate: replaced.__contains__}))
    with pytest.raises(gg.InvalidValue, match=advice):
        gg.get_coordinator("gossip://", "a").start()
    replaced.remove(thread)
    assert describe_patch() is None
