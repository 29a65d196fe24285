"""Port reservation for tests."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.waiting import LIMIT, free_port


@pytest.mark.long
def test_free_ports_are_unique_across_calls_and_processes():
    ports = [free_port(), free_port()]
    command = [sys.executable, "-c", "from tests.support.waiting import free_port; print(free_port())"]
    ports.append(int(subprocess.check_output(command, cwd=Path(__file__).parents[2], timeout=LIMIT)))
    assert len(set(ports)) == 3
