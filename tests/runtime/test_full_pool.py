"""A node in the application's trio run keeps working while the application uses every worker thread."""

import socket

import pytest
import trio

from gossipgroups import InvalidValue, Key, KeyFile, KeyRing, open_coordinator
from gossipgroups.discovery.per_user import per_user_directory
from gossipgroups.runtime import key_file_watch
from gossipgroups.runtime.admin.socket import list_sockets
from tests.support.waiting import LIMIT, eventually

pytestmark = [
    pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="this system has no Unix sockets"),
    pytest.mark.usefixtures("own_runtime_directory"),
]

OLD, NEW = Key(b"a" * 32), Key(b"b" * 32)


def fill_thread_pool():
    pool = trio.to_thread.current_default_thread_limiter()
    while pool.available_tokens:
        pool.acquire_on_behalf_of_nowait(object())


@pytest.fixture
def keys(tmp_path):
    file = KeyFile(tmp_path / "keys")
    file.write(KeyRing([OLD]))
    return file


async def test_local_nodes_find_each_other_and_remove_their_files():
    fill_thread_pool()
    async with open_coordinator("a", isolation="task"), open_coordinator("b", isolation="task") as b:
        await eventually(lambda: len(b.nodes()) == 2, "the other node")
        await eventually(list_sockets, "the local socket")
        assert len(list(per_user_directory().glob("*.json"))) == 2
    assert not list(per_user_directory().glob("*.json"))
    assert not list_sockets()


async def test_key_file_is_reloaded(keys, monkeypatch, caplog):
    fill_thread_pool()
    monkeypatch.setattr(key_file_watch, "KEY_FILE_SECONDS", 0.01)
    caplog.set_level("INFO", "gossipgroups")
    async with open_coordinator("a", seeds=(), keys=keys.path, isolation="task"):
        keys.write(KeyRing([NEW]))
        await eventually(lambda: f"now uses keys {[NEW.id]}" in caplog.text, "the new key")


async def test_start_beside_a_local_node_with_another_key_is_refused(keys):
    fill_thread_pool()
    async with open_coordinator("old", seeds=(), keys=keys.path):
        await eventually(list_sockets, "the local socket")
        with trio.fail_after(LIMIT), pytest.raises(InvalidValue, match="cannot join 'old'"):
            async with open_coordinator("new", seeds=(), keys=KeyRing([NEW]), isolation="task"):
                pass
