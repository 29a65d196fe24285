"""Runs the first server and caller of "Calling members". `tests/sdks` runs the page's other listings."""

import signal
import subprocess
import sys

import pytest

from tests.support.manual import ROOT, blocks_of
from tests.support.process import spawned
from tests.support.waiting import LIMIT

LISTINGS = {block.code.partition("\n")[0]: block.code for block in blocks_of(ROOT / "docs" / "calling.md")}


@pytest.mark.usefixtures("own_runtime_directory")
def test_caller_reaches_the_server_which_then_stops_on_sigterm():
    with spawned(sys.executable, "-c", LISTINGS["# stock.py"]) as server:
        caller = [sys.executable, "-c", LISTINGS["# shop.py"]]
        assert subprocess.check_output(caller, text=True, timeout=LIMIT) == "{'item': 'pens', 'count': 3}\n"
        server.send_signal(signal.SIGTERM)
        assert server.wait(LIMIT) == 0
