"""One turn of a search: a child process, and what it has found."""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress

from tests.tools.searches import OUTPUT, ROOT, Command, Search

HANG = 900
"""Seconds without output after which a turn is a finding. Each command reports its tests or its progress."""
GRACE = 15
"""Seconds in which an interrupted turn may remove its processes and network namespaces."""


class Turn:
    """Starts the command of a search, with its output in a log."""

    def __init__(self, name: str, search: Search, seed: int) -> None:
        self.name = name
        self.command = search.command(seed)
        self.log = OUTPUT / f"{name}-{seed}.log"
        self._search = search
        self._seed = seed
        self._began = time.monotonic()
        self._interrupted_at: float | None = None
        self._output_until_interruption = ""
        self._has_hung = False
        self._log_size = 0
        self._log_grew_at = self._began
        (ROOT / OUTPUT).mkdir(parents=True, exist_ok=True)
        with (ROOT / self.log).open("wb") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", *self.command.arguments],
                cwd=ROOT,
                env={**os.environ, "PYTHONUNBUFFERED": "1", **self.command.variables},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    @property
    def seconds(self) -> float:
        return time.monotonic() - self._began

    @property
    def is_cut_off(self) -> bool:
        return self._interrupted_at is not None

    @property
    def is_inconclusive(self) -> bool:
        return self._process.returncode in self._search.inconclusive_statuses

    def poll(self) -> bool:
        """Return whether the turn has ended. Interrupts it if it hangs, and kills it if it ignores that."""
        if self._process.poll() is not None:
            return True
        if self._interrupted_at is None:
            if self._seconds_without_output() > HANG:
                self._has_hung = True
                self.interrupt()
        elif time.monotonic() > self._interrupted_at + GRACE:
            self._send(signal.SIGKILL)
        return False

    def interrupt(self) -> None:
        """Ask the command to stop, unless it has ended or has already been asked."""
        if self.is_cut_off or self._process.poll() is not None:
            return
        # The interruption itself can fail a test, so later output is no finding.
        self._output_until_interruption = self._read_log()
        self._interrupted_at = time.monotonic()
        self._send(signal.SIGINT)

    def findings(self) -> dict[str, Command]:
        """Return each failure of the ended turn, with the command that reproduces it."""
        output = self._output_until_interruption if self.is_cut_off else self._read_log()
        findings = self._search.read_findings(output, self._seed)
        status = self._process.returncode
        has_verdict = not (self.is_cut_off or self.is_inconclusive)
        has_failed = has_verdict and status not in self._search.passing_statuses
        if self._has_hung:
            findings[f"printed nothing for {HANG:g} s"] = self.command
        elif has_failed and not findings:
            findings[f"exited with status {status}"] = self.command
        return findings

    def remove_log(self) -> None:
        (ROOT / self.log).unlink(missing_ok=True)

    def _seconds_without_output(self) -> float:
        size = (ROOT / self.log).stat().st_size
        if size > self._log_size:
            self._log_size, self._log_grew_at = size, time.monotonic()
        return time.monotonic() - self._log_grew_at

    def _read_log(self) -> str:
        return (ROOT / self.log).read_text("utf-8", errors="replace")

    def _send(self, number: signal.Signals) -> None:
        # macOS raises PermissionError for a group of zombies.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, number)
