"""Child processes that end with their test, and whose output can be read in the background."""

import json
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import PIPE, Popen, run
from typing import IO, Any

from tests.support.waiting import LIMIT, wait_until

CAPTURED = {"stdout": PIPE, "stderr": PIPE, "encoding": "utf-8"}


@contextmanager
def spawned(*command: Any, **options: Any) -> Iterator[Popen]:
    """Yield a `Popen`, and kill it on exit, with its whole process group if it has its own."""
    with Popen(command, **options) as popen:
        try:
            yield popen
        finally:
            if options.get("start_new_session"):
                with suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal zombies
                    os.killpg(popen.pid, signal.SIGKILL)
            popen.kill()


def is_running(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    if sys.platform != "linux":
        listed = run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, check=False)
        return listed.stdout.strip()[:1] not in (b"", b"Z")
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


class Output:
    """The lines of a stream. A thread reads them until the stream ends, and then closes it."""

    def __init__(self, stream: IO[str]) -> None:
        self.lines: list[str] = []
        self._records: list[dict[str, Any]] = []
        self._reader = threading.Thread(target=self._read, args=[stream], daemon=True)
        self._reader.start()

    def _read(self, stream: IO[str]) -> None:
        with stream:
            for line in stream:
                self._add(line.rstrip("\n"))

    def _add(self, line: str) -> None:
        self.lines.append(line)

    def records(self, **fields: object) -> list[dict[str, Any]]:
        """Parse the lines as JSON objects, and return those that have these fields."""
        self._records += map(json.loads, self.lines[len(self._records) :])
        return [record for record in self._records if record.items() >= fields.items()]

    def events(self, *kinds: str, **fields: object) -> list[dict[str, Any]]:
        """Return the events of these kinds that have these fields."""
        return [record for record in self.records(**fields) if record.get("event") in kinds]

    def _wait_for[T](self, find: Callable[[], list[T]], what: object) -> T:
        """Wait until `find` returns something, and return its first item. Fails when the stream ends."""
        wait_until(lambda: find() or not self._reader.is_alive(), lambda: f"no {what} from {self}")
        found = find()
        assert found, f"no {what} before the exit of {self}"
        return found[0]


class Process(Output):
    """Reads standard output, and collects standard error in `errors`. `options` are passed to `Popen`."""

    def __init__(self, *command: str, **options: Any) -> None:
        self.popen = Popen(command, **{"stdin": PIPE} | CAPTURED | options)
        self._kill = os.killpg if options.get("start_new_session") else os.kill
        super().__init__(self.popen.stdout)
        self._stderr = Output(self.popen.stderr)
        self.errors = self._stderr.lines
        self.seen: list[str] = []
        """The lines that `line` and `event` have consumed."""

    def __repr__(self) -> str:
        return f"{self.popen.args}: {self.lines} {self.errors}"

    def line(self, substring: str = "") -> str:
        """Return the next line that contains `substring`, skipping earlier lines."""
        start = len(self.seen)
        line = self._wait_for(
            lambda: [one for one in self.lines[start:] if substring in one], repr(substring)
        )
        self.seen = self.lines[: self.lines.index(line, start) + 1]
        return line

    def event(self, event: str, /, **fields: object) -> dict[str, Any]:
        """Return the next JSON event with this name and these fields, skipping earlier lines."""
        while True:
            if (found := json.loads(self.line(f'"event": "{event}"'))).items() >= fields.items():
                return found

    def wait_for(self, event: str, /, **fields: object) -> dict[str, Any]:
        """Return the first such event, even if it has been returned before."""
        return self._wait_for(lambda: self.events(event, **fields), event)

    def send_line(self, line: str) -> None:
        """Write a line to standard input."""
        self.popen.stdin.write(line + "\n")
        self.popen.stdin.flush()

    def end(self) -> tuple[int, str, str]:
        """Wait for the exit, and return the status, the unseen standard output, and standard error."""
        status = self.popen.wait(LIMIT)
        for output in self, self._stderr:
            output._reader.join(LIMIT)
        return status, "\n".join(self.lines[len(self.seen) :]), "\n".join(self.errors)

    def stop(self, number: int = signal.SIGTERM) -> tuple[int, str, str]:
        """Send a signal, and then act like `end`."""
        self.popen.send_signal(number)
        return self.end()

    def kill(self) -> None:
        """Send SIGKILL, to the whole process group if the process has its own, and close the pipes."""
        if self.popen.poll() is None:
            self._kill(self.popen.pid, signal.SIGKILL)
        self.end()
        if self.popen.stdin is not None:
            with suppress(BrokenPipeError):
                self.popen.stdin.close()
