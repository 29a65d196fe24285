"""Runs the listings of "Calling members", and the README's call, in real processes."""

import signal
import subprocess
import sys
from contextlib import ExitStack
from textwrap import indent

from gossipgroups import get_coordinator, owner
from tests.support.manual import ROOT, blocks_of
from tests.support.process import spawned
from tests.support.waiting import LIMIT, wait_until

MODELS = ("alice", "bob")


def save_listings(folder):
    """Also save a copy of chat.py that makes its client as the README does."""
    for block in blocks_of(ROOT / "docs" / "calling.md"):
        if block.code.startswith("# "):
            (folder / block.code.split()[1]).write_text(block.code, "utf-8")
    (call,) = [block.code for block in blocks_of(ROOT / "README.md") if "AsyncOpenAI" in block.code]
    chat = (folder / "chat.py").read_text("utf-8")
    start, end = chat.index("        transport = "), chat.index("            stream = ")
    readme = f"{chat[:start]}{indent(call, 8 * ' ')}\n        async with llm:\n{chat[end:]}"
    (folder / "readme.py").write_text(readme, "utf-8")


def test_listings_stream_keep_a_conversation_and_publish_a_load(sdks, own_runtime_directory, tmp_path):
    def run(*arguments):
        return subprocess.check_output([sys.executable, *arguments], cwd=tmp_path, text=True, timeout=LIMIT)

    def loads():
        members = observer.get_members_with_capabilities("agents").get(LIMIT)
        return {name: capabilities.get("load") for name, capabilities in members.items()}

    save_listings(tmp_path)
    with ExitStack() as stack:
        observer = stack.enter_context(get_coordinator())
        observer.create_group("agents").get(LIMIT)
        models = [
            stack.enter_context(spawned(sys.executable, "model.py", name, cwd=tmp_path)) for name in MODELS
        ]
        wait_until(lambda: loads() == dict.fromkeys(MODELS, 0), loads)

        assert run("chat.py", "order-17") == f"Hello from {owner(MODELS, 'order-17')}\n"
        assert run("readme.py", "any") in [f"Hello from {name}\n" for name in MODELS]
        assert run("blocking.py") in [f"200 {name}\n" for name in MODELS]

        for model in models:
            model.send_signal(signal.SIGTERM)
        assert [model.wait(LIMIT) for model in models] == [0, 0]
