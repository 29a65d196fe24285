"""Runs a private PostgreSQL server from Debian's package `postgresql`, in a temporary directory."""

import os
import secrets
import shutil
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from tests.support.waiting import free_port, wait_until


@contextmanager
def running_postgresql(address="127.0.0.1", within=()):
    """Yield the URL of a server that requires a password. `within` is the command that enters its host."""
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    assert initdb, "cannot find initdb; install the package postgresql"
    password, port, user = secrets.token_hex(8), free_port(), []
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        data, log = directory / "data", directory / "log"
        (directory / "password").write_text(password)
        if os.geteuid() == 0:  # the server refuses to run as root
            user = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]
            for path in (directory, directory / "password"):
                shutil.chown(path, "nobody")
        options = ["--username=tooz", "--pwfile=password", "--auth=md5", "--no-sync", "--no-locale", "-EUTF8"]
        subprocess.run([*user, initdb, *options, data], cwd=directory, check=True, stdout=subprocess.DEVNULL)
        (data / "pg_hba.conf").write_text("host all all samenet md5\n")
        command = [Path(initdb).with_name("postgres"), "-D", data, "-F", "-h", address, f"-p{port}", "-k", ""]
        with (
            log.open("w") as output,
            subprocess.Popen([*within, *user, *command], cwd=directory, stderr=output) as server,
        ):
            try:
                wait_until(lambda: "ready to accept connections" in log.read_text(), log.read_text)
                yield f"postgresql://tooz:{password}@{address}:{port}/postgres"
            finally:
                server.send_signal(signal.SIGINT)  # SIGTERM would wait for the clients
