"""A job that returns, with callers of this release and the previous one, in real processes."""

import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from tests.support.releases import PRESENT, PREVIOUS_RELEASE, Release, user_key_file

PROGRAM = """
import sys, time
import gossipgroups as gg
from gossipgroups.api.base import snapshot_of

def wait_for_claims(count):
    while sum(map(len, snapshot_of(coordinator).claims.values())) < count:
        time.sleep(0.01)

def migrate(stop):
    print("runs", flush=True)
    wait_for_claims(int(callers))
    return "migrated"

url, callers = sys.argv[1:]
with gg.get_coordinator(url, seeds=None if "127" in url else ()) as coordinator:
    print(coordinator.node.address, flush=True)
    coordinator.join_group("g", create=True).get()
    print(gg.start_in_one(coordinator, "g", migrate).get(), flush=True)
    sys.stdin.read()
"""


@contextmanager
def caller(release, seed="", callers=1):
    """Yield a function that reads the process's next line. Its job returns once it has seen `callers`."""
    url = f"gossip://{seed}/finite?preset=local&keys={user_key_file()}"
    command, pipe = [sys.executable, "-P", "-c", PROGRAM, url, str(callers)], subprocess.PIPE
    with ExitStack() as stack:
        process = subprocess.Popen(command, env=release.environment, stdin=pipe, stdout=pipe, text=True)
        stack.enter_context(process)
        stack.callback(process.kill)
        yield lambda: process.stdout.readline().strip()


@pytest.mark.parametrize("is_owner_old", [True, False])
def test_waiting_call_ends_beside_the_previous_release(is_owner_old):
    released = Release.from_git(PREVIOUS_RELEASE)
    first, second = (released, PRESENT) if is_owner_old else (PRESENT, released)
    with caller(first, callers=2) as read_owner:
        address = read_owner()
        assert read_owner() == "runs"
        with caller(second, address) as read_waiter:
            read_waiter()
            assert read_owner() == "migrated"
            assert read_waiter() == "None"
