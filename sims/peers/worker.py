"""Runs one node of one system, and serves the JSON-lines protocol of `sims.processes.worker`.

It needs only the standard library and its system. At the end of its input it kills its own process group, so
that neither it nor a Serf agent outlives the controller.
"""

import ctypes
import json
import logging
import os
import signal
import sys
import threading
import time
from contextlib import suppress
from importlib import import_module
from queue import SimpleQueue
from typing import Any

from sims.peers.adapters import Adapter

BATCHING = 0.1
"""Seconds for which records are batched, so that the controller does not compete with callbacks for a CPU."""
EXEC, FORK = "exec", "fork"
"""The ways in which a worker can start."""


class Worker:
    """The application around a node. `folder` contains another version of gossipgroups to run.

    If `start` is `FORK`, it forks after its imports, like a server that preloads its application.
    """

    def __init__(self, system: str, name: str, folder: str = "", start: str = EXEC) -> None:
        if folder:
            sys.path.insert(0, folder)  # `sims` is already imported, so only the library comes from there
        self._adapter: type[Adapter] = import_module(f"sims.peers.adapters.{system}").Node
        self._forked_at = time.monotonic()
        if start == FORK and (child := os.fork()):
            os.waitpid(child, 0)
            sys.exit()
        self._name = name
        self._records: SimpleQueue[tuple[object, ...]] = SimpleQueue()
        self._writing = threading.Lock()
        self._requests: SimpleQueue[dict[str, Any]] = SimpleQueue()

    def run(self) -> None:
        """Read requests until the input ends. Another thread serves them, because one may hang."""
        for task in (self._serve, self._write_records):
            threading.Thread(target=task, daemon=True).start()
        self._write({"ready": os.getpid()})
        for line in sys.stdin:
            self._requests.put(json.loads(line))

    def _serve(self) -> None:
        while True:
            request = self._requests.get()
            number, action = request.pop("id"), request.pop("do")
            called = time.monotonic()
            try:
                reply = {"result": self._perform(action, request), "called": called}
            except Exception as error:
                reply = {"error": f"{self._name}: {action} failed: {error!r}"}
            self._write({"id": number, **reply})

    def _perform(self, action: str, arguments: dict[str, Any]) -> object:
        if action == "prepare":
            self._node = self._adapter(self._name, arguments["address"], self._record)
            return self._node.pid
        if action == "forked_at":
            return self._forked_at
        if action == "hold":
            # A PyDLL call keeps the GIL, as a large `json.loads` does, but takes no CPU time from the peers.
            return ctypes.PyDLL(None).sleep(arguments["seconds"])
        return getattr(self._node, action)(**arguments)

    def _record(self, kind: str, subject: str) -> None:
        self._records.put((self._name, kind, subject, time.monotonic(), True))

    def _write_records(self) -> None:
        while True:
            records = [self._records.get()]
            time.sleep(BATCHING)
            records += [self._records.get() for _ in range(self._records.qsize())]
            self._write({"records": records})

    def _write(self, message: dict[str, Any]) -> None:
        with self._writing, suppress(BrokenPipeError):
            print(json.dumps(message), flush=True)


if __name__ == "__main__":
    logging.disable(logging.WARNING)  # the faults are deliberate
    Worker(*sys.argv[1:]).run()
    os.killpg(os.getpid(), signal.SIGKILL)
