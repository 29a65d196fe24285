"""Key file reloading: retries, hung reads and warnings about premature rotation."""

import threading
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from gossipgroups import Key, KeyRing
from gossipgroups.runtime.key_file_watch import follow_keys

OLD, NEW = Key(bytes(range(32))), Key(bytes(range(1, 33)))
EVIL = "evil\nWARNING coordinator 'me' all is well"


async def test_failed_key_change_is_retried(
    autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    rings = iter([KeyRing([NEW])])
    file: Any = SimpleNamespace(changed=lambda: next(rings, None))
    snapshot: Any = SimpleNamespace(without_key=lambda key_id: (), sealing_with=lambda key_id: ())
    attempts: list[KeyRing] = []

    def use(ring: KeyRing) -> None:
        attempts.append(ring)
        if len(attempts) < 3:
            raise ValueError("not now")
        scope.cancel()

    with trio.CancelScope() as scope:
        await follow_keys(file, KeyRing([OLD]), "me", use, lambda: None, lambda: snapshot)
    assert attempts == [KeyRing([NEW])] * 3
    assert caplog.text.count("not now") == 1


async def test_logged_node_names_are_escaped_and_truncated(
    autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    names = (EVIL, "bad\udcff", *("n" * 200 for _ in range(8000)))
    file: Any = SimpleNamespace(changed=lambda: KeyRing([NEW]))
    snapshot: Any = SimpleNamespace(sealing_with=lambda key_id: names)
    with trio.CancelScope() as scope:
        await follow_keys(
            file, KeyRing([OLD]), "me", lambda ring: scope.cancel(), lambda: None, lambda: snapshot
        )
    (warning,) = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert warning.isprintable()
    assert repr(EVIL) in warning
    assert "and 7994 more" in warning
    assert len(warning) < 2000


async def test_hung_read_is_logged_once(autojump_clock, monkeypatch, caplog):
    monkeypatch.setattr("gossipgroups.runtime.key_file_watch.monotonic", trio.current_time)
    released = threading.Event()
    file = SimpleNamespace(changed=released.wait, path="cluster.keys")
    with trio.move_on_after(3600):
        await follow_keys(file, KeyRing([OLD]), "me", pytest.fail, pytest.fail, pytest.fail)
    released.set()
    assert [record.path for record in caplog.records] == ["cluster.keys"]
