"""The other processes of a section. Each runs the methods of `Services` on request."""

import json
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Concatenate

from sims.interfaces.services import Services
from sims.processes.cluster import WorkerFailed


class Peer:
    """A running process. Arguments and results travel as JSON."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self.pid = process.pid

    def call[**P, T](
        self, method: Callable[Concatenate[Services, P], Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        assert self._process.stdout is not None
        print(json.dumps([method.__name__, args, kwargs]), file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        if not line:
            raise WorkerFailed(f"a peer exited with status {self._process.wait()} during {method.__name__}")
        result: T = json.loads(line)
        return result


@contextmanager
def open_peer() -> Iterator[Peer]:
    command = [sys.executable, "-m", Services.__module__]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield Peer(process)
        finally:
            process.kill()
