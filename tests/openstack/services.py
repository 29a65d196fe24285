"""Configures and starts the services, and reads which items their workers have."""

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tests.openstack.plugins import ITEMS

ROOT = Path(__file__).parents[2]
INTERVAL = 2
"""Seconds between the rounds of work."""

ENTRY_POINTS = """
[ceilometer.discover.central]
items = tests.openstack.plugins.ceilometer:Discovery
[ceilometer.poll.central]
probe = tests.openstack.plugins.ceilometer:Pollster
quiet = tests.openstack.plugins.ceilometer:QuietPollster
[aodh.evaluator]
probe = tests.openstack.plugins.aodh:Evaluator
[designate.producer_tasks]
probe = tests.openstack.plugins.designate:Task
[gnocchi.incoming]
probe = tests.openstack.plugins.gnocchi:Incoming
"""
SITECUSTOMIZE = """
import multiprocessing
multiprocessing.set_start_method("fork")
"""
"""A reload in cotyledon 2.2.0 sends SIGHUP to the whole process group. With the default start method, that
kills multiprocessing's resource tracker, whose successor prints tracebacks."""
COMMON = """
[DEFAULT]
transport_url = fake://
state_path = {directory}
[coordination]
backend_url = {url}
"""
CEILOMETER = """
[polling]
cfg_file = {directory}/polling.yaml
enable_notifications = false
"""
AODH = """
[database]
connection = sqlite:///{directory}/alarms
[evaluator]
workers = {workers}
evaluation_interval = {interval}
"""
DESIGNATE = """
[service:producer]
workers = {workers}
enabled_tasks = probe
[producer_task:probe]
interval = {interval}
[heartbeat_emitter]
emitter_type = noop
"""
GNOCCHI = """
[DEFAULT]
coordination_url = {url}
[indexer]
url = {database}
[storage]
file_basepath = {directory}
[incoming]
driver = probe
[metricd]
workers = {workers}
metric_processing_delay = {interval}
processing_replicas = 1
"""


@dataclass(frozen=True)
class Service:
    command: str
    config: str
    workers: int = 2
    prepare: str | None = None
    has_locks: bool = False


SERVICES = {
    "ceilometer": Service("ceilometer-polling --polling-namespaces central", COMMON + CEILOMETER, workers=1),
    "aodh": Service("aodh-evaluator", COMMON + AODH, prepare="python -m tests.openstack.plugins.aodh"),
    "designate": Service("designate-producer", COMMON + DESIGNATE, has_locks=True),
    "gnocchi": Service(
        "gnocchi-metricd", GNOCCHI, prepare=f"gnocchi-upgrade --sacks-number {len(ITEMS)}", has_locks=True
    ),
}


def configure(service, directory, url, database):
    """Write the files that all instances share."""
    sources = [
        {"name": name, "interval": interval, "meters": [name]}
        for name, interval in (("probe", INTERVAL), ("quiet", 2 * INTERVAL))
    ]
    (directory / "probes-1.dist-info").mkdir(parents=True)
    for name, text in {
        "probes-1.dist-info/METADATA": "Metadata-Version: 2.1\nName: probes\nVersion: 1\n",
        "probes-1.dist-info/entry_points.txt": ENTRY_POINTS,
        "sitecustomize.py": SITECUSTOMIZE,
        "polling.yaml": json.dumps({"sources": sources}),
        "service.conf": service.config.format(
            directory=directory,
            url=url,
            database=database.replace(":", "+psycopg2:", 1),
            workers=service.workers,
            interval=INTERVAL,
        ),
    }.items():
        (directory / name).write_text(text)


class Instance:
    """A program and its workers. Their directory is beside the shared files."""

    def __init__(self, command, host, directory):
        self.directory, self.log = directory, directory / "log"
        directory.mkdir()
        shared = directory.parent
        program, *arguments = command.split()
        arguments += ["--config-file", shared / "service.conf"]
        # Variables such as OS_AUTH_URL and HTTP_PROXY would point a service at other servers.
        kept = ("PATH", "PYTHONPYCACHEPREFIX", "XDG_RUNTIME_DIR")
        environment = {name: os.environ[name] for name in kept if name in os.environ}
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [*host.within, Path(sys.executable).with_name(program), *arguments],
                env=environment | {"PYTHONPATH": f"{ROOT}:{shared}", "HOME": str(directory)},
                cwd=directory,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def work(self, since, *, all_rounds=False):
        """Return the items of each running worker that has had a whole round since that monotonic time.

        They are those of its last round, or of all recent ones.
        """
        assert self.process.poll() is None, f"a service has exited; see {self.log}"
        since = max(since, time.monotonic() - 5 * INTERVAL)  # a worker that hangs has no items
        work = {}
        for path in self.directory.glob("work.*"):
            pid, rows = path.suffix[1:], map(str.split, path.read_text().split("\n")[:-1])
            latest = [int(item) for moment, item in rows if float(moment) > since][::-1]
            if latest and latest[0] in latest[1:] and Path("/proc", pid).exists():
                work[pid] = sorted(set(latest)) if all_rounds else latest[: latest.index(latest[0], 1)]
        return work

    def finish(self):
        """Close the program's input, wait for its success, and return its output."""
        self.process.communicate(timeout=180)
        assert self.process.returncode == 0, f"exit status {self.process.returncode}; see {self.log}"
        return self.log.read_text()

    def kill(self):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.stdin.close()
        self.process.wait()
