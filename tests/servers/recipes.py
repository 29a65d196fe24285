"""Runs the code of docs/servers.md in a real server."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

from tests.support.manual import ROOT, blocks_of
from tests.support.waiting import LIMIT, address_of, free_port, wait_until

RECIPES = {
    block.code.partition("\n")[0].removeprefix("# "): block.code.replace("0.0.0.0", "127.0.0.1")
    for block in blocks_of(ROOT / "docs" / "servers.md")
    if block.language in ("python", "ini", "text")
}
"""The page's files, by the name in their first line. They listen on loopback, as the tests' nodes do."""
SERVICE_WITH_LIFESPAN = RECIPES["the lifespan of service.py"] + RECIPES["service.py"].replace(
    'member_lifespan(coordinator, "agents")', "lifespan"
)
OUTAGE = float(os.environ.get("GOSSIPGROUPS_OUTAGE", "0"))
RECOVERY_SECONDS = 15


class Site:
    """A server in a project directory, its seed, and a peer that watches its workers."""

    def __init__(self, seed, peer, directory):
        self.seed, self.port = seed, free_port()
        self.peer, self.directory, self.server = peer, directory, None
        self.joined, self.reasons, self.tracebacks = set(), {}, 0
        peer.create_group("workers").get(LIMIT)
        for group in ("workers", "agents"):
            peer.watch_join_group(group, lambda event: self.joined.add(pid_of(event)))
            peer.watch_leave_group(group, lambda event: self.reasons.update({pid_of(event): event.reason}))
        shutil.copy(Path(__file__).with_name("outbox.py"), directory)
        self.write("notes", "")
        self.env = {
            **{
                name: value
                for name, value in os.environ.items()
                if not name.startswith(("GOSSIPGROUPS_", "CELERY_"))
            },
            "GOSSIPGROUPS_SEEDS": str(address_of(seed)),
            "GOSSIPGROUPS_BIND": "127.0.0.1:0",
            "PYTHONPATH": os.pathsep.join([str(directory), str(ROOT)]),
            "DJANGO_SETTINGS_MODULE": "settings",
        }

    def write(self, name, text):
        (self.directory / name).write_text(text)

    def start(self, command, recipes, workers):
        """Start a server, and wait until it has this many workers and one runs the job."""
        self.launch(command, recipes)
        self.wait(lambda: len(self.workers) == workers and self.owner in self.workers)

    def launch(self, command, recipes):
        """Run a list of arguments, or a string of arguments for `python -m`."""
        for name in recipes:
            self.write(name, RECIPES[name])
        with (self.directory / "log").open("w") as log:
            self.server = subprocess.Popen(
                [sys.executable, "-m", *command.split()] if isinstance(command, str) else command,
                cwd=self.directory,
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    @property
    def workers(self):
        return self.joined.copy() - self.reasons.copy().keys()

    @property
    def notes(self):
        lines = (self.directory / "notes").read_text().splitlines()
        return [(word, int(pid)) for word, pid in map(str.split, lines)]

    @property
    def owner(self):
        return next((pid for word, pid in self.notes[-1:] if word == "started"), None)

    @property
    def log(self):
        return (self.directory / "log").read_text()

    def wait(self, condition):
        wait_until(condition, lambda: f"{self.workers=}, {self.reasons=}, {self.notes=}\n{self.log}")

    def replace_workers(self, action):
        """Call `action`, and wait until new workers have replaced the old ones and one runs the job."""
        old = self.workers
        action()
        self.wait(
            lambda: len(self.workers) == len(self.workers - old) == len(old) and self.owner in self.workers
        )

    def hang_up(self):
        self.server.send_signal(signal.SIGHUP)

    def reload(self):
        self.replace_workers(self.hang_up)

    def request(self):
        with socket.create_connection(("127.0.0.1", self.port), LIMIT) as client:
            client.sendall(b"GET /missing HTTP/1.0\r\nHost: localhost\r\n\r\n")
            with client.makefile("rb") as response:
                assert re.match(rb"HTTP/1.. (204|404)", response.read()), self.log

    @property
    def warned(self):
        """The workers that have waited for longer than `join_timeout`."""
        return set(map(int, re.findall(r"-(\d+)' is still waiting for a seed", self.log)))

    def replace_workers_without_seed(self, replace, serve):
        """Check that new workers serve but run no job during an outage, and join after it."""
        count, until = len(self.workers), time.monotonic() + OUTAGE
        self.seed.stop()
        while not self.warned or time.monotonic() < until:
            self._replace_with_waiting(count, replace)
            serve()
        assert self.warned.isdisjoint(pid for _, pid in self.notes)
        self.seed.start()
        returned_at = time.monotonic()
        self.wait(lambda: len(self.workers) == count and self.owner in self.workers)
        if OUTAGE:
            seconds = time.monotonic() - returned_at
            print(f"{len(self.warned)} workers waited; the job ran {seconds:.1f} s after the seed's return")
            assert seconds < RECOVERY_SECONDS

    def _replace_with_waiting(self, count, replace):
        old = self.joined.copy() | self.warned
        replace()
        self.wait(lambda: sum(map(exists, self.warned - old)) == count and not any(map(exists, old)))

    def shut_down_and_check(self, pid=None):
        os.kill(pid or self.server.pid, signal.SIGTERM)
        self.wait(lambda: self.server.poll() is not None and not self.workers)
        self.check()

    def check(self):
        """Check that each owner cleaned up before the next started, and that workers ended by leaving."""
        owners = [pid for word, pid in self.notes if word == "started"]
        expected = [(word, pid) for pid in owners for word in ("started", "cleaned")]
        assert self.notes == (expected[:-1] if self.workers else expected), self.log
        assert set(self.reasons.values()) == {"left"}, f"{self.reasons=}, {self.notes=}\n{self.log}"
        assert self.log.count("Traceback") == self.tracebacks, self.log


def exists(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def pid_of(event):
    return int(event.member_id.rpartition("-")[2])


def gunicorn(site, options):
    site.env["HOME"] = str(site.directory)  # for its control socket
    return f"gunicorn --bind 127.0.0.1:{site.port} --workers 2 {options}"
