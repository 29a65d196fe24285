"""Runs one section in a process of its own, so that no section inherits another's heap, threads or nodes."""

import json
import os
import signal
import sys
from dataclasses import asdict
from importlib import import_module
from pathlib import Path
from subprocess import PIPE, Popen
from tempfile import TemporaryDirectory

from gossipgroups import Key
from sims.interfaces.rows import Row
from sims.interfaces.timing import Extent
from sims.processes.cluster import ROOT, WorkerFailed


def _make_environment(folder: Path) -> dict[str, str]:
    """Give the section a key and directories of its own, and none of the settings of the user's clusters."""
    keys = folder / "cluster.keys"
    keys.touch(0o600)
    keys.write_text(Key.generate(os.urandom).text + "\n", "ascii")
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("GOSSIPGROUPS_")}
    return inherited | {"GOSSIPGROUPS_KEYS": str(keys), "XDG_RUNTIME_DIR": str(folder), "TMPDIR": str(folder)}


def run_section(name: str, extent: Extent) -> list[Row]:
    """Return a section's rows. Its log is shown only if it fails, because overload makes nodes warn."""
    command = [sys.executable, "-m", __name__, name, extent.size, str(extent.rounds)]
    with (
        TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        Popen(
            command, stdout=PIPE, stderr=PIPE, env=_make_environment(Path(folder)), cwd=ROOT, process_group=0
        ) as section,
    ):
        try:
            output, log = section.communicate()
        except KeyboardInterrupt:
            os.killpg(section.pid, signal.SIGKILL)  # with its servers and peers
            raise
    if section.returncode:
        raise WorkerFailed(
            f"the section {name!r} exited with status {section.returncode}:\n{log.decode(errors='replace')}"
        )
    return [Row(**json.loads(line)) for line in output.splitlines()]


def _print_rows(name: str, size: str, rounds: str) -> None:
    for row in import_module(f"sims.interfaces.subjects.{name}").measure(Extent(size, int(rounds))):
        print(json.dumps(asdict(row)), flush=True)


if __name__ == "__main__":
    _print_rows(*sys.argv[1:])
