"""Runs programs under a monkey patch, each in its own process."""

import os
import subprocess
import sys
from importlib.util import find_spec
from textwrap import dedent

import pytest

PATCHES = {
    "gevent": "from gevent import monkey, sleep, spawn; monkey.patch_all()",
    "gevent-native-threads": (
        "from gevent import monkey, sleep, spawn; monkey.patch_all(thread=False, select=False)"
    ),
    "eventlet": "from eventlet import monkey_patch, sleep, spawn; monkey_patch()",
}
GREEN_THREADS = ["gevent", "eventlet"]

PRELUDE = """
import logging, os, socket, sys, threading, time
from greenlet import getcurrent
import gossipgroups as gg

URL = "gossip:///green?bind=127.0.0.1:0"

def until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        sleep(0.01)

def is_green():
    return native_ident() == MAIN and getcurrent().parent is not None

def member(name, url=URL, **options):
    coordinator = gg.get_coordinator(url, name, **options)
    coordinator.start()
    coordinator.join_group("workers", create=True).get(30)
    return coordinator

def address(coordinator):
    return next(str(node.address) for node in coordinator.nodes() if node.name == coordinator.member_id)
"""
UNPATCHED = """
from _thread import get_ident as native_ident
from time import sleep as block_hub
import warnings
warnings.filterwarnings("ignore", r"\\s*(Eventlet|DSA) is deprecated")
MAIN = native_ident()
"""


def needs(*packages):
    for package in packages:
        if find_spec(package) is None:
            report = pytest.fail if os.environ.get("GOSSIPGROUPS_SERVERS") == "required" else pytest.skip
            report(f"needs the package {package}")


@pytest.fixture
def run(tmp_path):
    """Return a function that runs `before`, a patch and a program. It must succeed, by default silently."""

    def run(patch, program, *, before="", is_silent=True, has_green_dns=False):
        needs(patch.partition("-")[0])
        script = tmp_path / "program.py"
        script.write_text("\n".join([UNPATCHED, dedent(before), PATCHES[patch], PRELUDE, dedent(program)]))
        command = [sys.executable, script]
        # eventlet's resolver is slow to import, and may import trio before the patch.
        env = os.environ | {"EVENTLET_NO_GREENDNS": "no" if has_green_dns else "yes"}
        result = subprocess.run(
            command, env=env, capture_output=True, text=True, timeout=120, check=False, cwd=tmp_path
        )
        assert result.returncode == 0, result.stderr
        if is_silent:
            assert result.stderr == ""
        return result

    return run
