"""A periodic job that runs in one worker of a web service. In a partition, one worker on each side runs it.

    python -m pip install '.[examples]'
    python -m examples.web_workers

This starts `service.py` locally, kills the worker that runs the job, and shows which worker takes over.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from typing import Any

import httpx

WORKERS = 3
TIMEOUT = 60.0
"""Seconds to wait for the workers to converge."""


def wait_for_workers(url: str, without: str | None = None) -> tuple[str, dict[str, Any]]:
    """Wait until all workers are up and exactly one runs the job. Return its name and all workers."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with suppress(httpx.TransportError):  # the worker serving this request died
            workers = httpx.get(url, timeout=TIMEOUT, trust_env=False).json()
            running = [name for name, worker in workers.items() if worker["runs_job"]]
            if len(workers) == WORKERS and len(running) == 1 and without not in workers:
                return running[0], workers
        time.sleep(0.1)
    raise TimeoutError(f"the workers did not converge within {TIMEOUT:g} s")


def main() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/workers"
        service = subprocess.Popen(
            [
                *(sys.executable, "-m", "uvicorn", "examples.web_workers.service:app"),
                *(f"--workers={WORKERS}", f"--fd={listener.fileno()}", "--log-level=warning"),
            ],
            env={**os.environ, "GOSSIP_URL": f"gossip:///web-workers-{os.getpid()}"},
            pass_fds=[listener.fileno()],
        )
        try:
            first, workers = wait_for_workers(url)
            print("workers:", *sorted(workers))
            print(f"{first} runs the job, and is killed")
            os.kill(workers[first]["pid"], signal.SIGKILL)

            second, workers = wait_for_workers(url, without=first)
            print("workers:", *sorted(workers))
            print(f"{second} runs the job")
        finally:
            service.terminate()
            service.wait()


if __name__ == "__main__":
    main()
