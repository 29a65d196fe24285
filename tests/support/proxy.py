"""HAProxy as a reverse proxy in front of a web page."""

import shutil
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import DEVNULL, Popen

from tests.support.browser import report_missing
from tests.support.process import spawned
from tests.support.waiting import wait_until

CONFIG = """
global
    maxconn 100
    nbthread 1
listen page
    bind 127.0.0.1:{port}
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
    retries 0
    option forwardfor
    http-request deny unless {{ path_beg /gossip }}
    http-request replace-path ^/gossip/?(.*) /\\1
    server node {backend}
"""


@contextmanager
def reverse_proxy(directory: Path, port: int, backend: str) -> Iterator[Popen]:
    """Serve `backend`, given as "host:port", under the prefix /gossip. Kills the proxy on exit."""
    if shutil.which("haproxy") is None:
        report_missing("needs HAProxy: apt-get install haproxy")
    config = directory / "haproxy.cfg"
    config.write_text(CONFIG.format(port=port, backend=backend))

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with spawned("haproxy", "-db", "-f", config, stdout=DEVNULL) as process:
        wait_until(is_listening, "HAProxy listens")
        yield process
