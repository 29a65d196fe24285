"""Runs the tutorial's worker as a real process."""

import re
import subprocess
import sys
import uuid
from pathlib import Path

import gossipgroups


def read_until(process, expected):
    assert any(expected in line for line in process.stdout), f"worker exited before printing {expected!r}"


def test_worker_reports_peer_joining_and_leaving():
    tutorial = (Path(__file__).parents[2] / "docs/tutorial.md").read_text(encoding="utf-8")
    (script,) = re.findall(r"^```python\n(.*?)^```", tutorial, re.S | re.M)
    url = f"gossip:///{uuid.uuid4().hex}"
    command = [sys.executable, "-u", "-c", script, url, "worker-1"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as worker:
        try:
            read_until(worker, "['worker-1']")
            with gossipgroups.get_coordinator(url, "worker-2") as peer:
                peer.join_group("workers").get()
                read_until(worker, "joined: worker-2")
            read_until(worker, "left: worker-2 left")
        finally:
            worker.kill()
