"""Scrapes two workers that share a port, in each of the ways in which real servers share one."""

import re
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import httpx2
import pytest

from tests.support.packages import needs
from tests.support.process import spawned
from tests.support.waiting import LIMIT, free_port, wait_until

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform == "win32", reason="the servers need fork")]

ASGI = """
from contextlib import asynccontextmanager
from starlette.applications import Starlette
from gossipgroups import get_coordinator
from gossipgroups.web import make_app
import socket

@asynccontextmanager
async def lifespan(app):
    with socket.create_server(("127.0.0.1", 0)):  # a port of this worker alone, as a `Server` has
        async with get_coordinator("gossip:///shop") as app.state.coordinator:
            yield

app = Starlette(lifespan=lifespan)
app.mount("/", make_app(lambda: app.state.coordinator))
"""
WSGI = """
from prometheus_client import REGISTRY, make_wsgi_app
from gossipgroups import get_coordinator
from gossipgroups.web import CoordinatorCollector

coordinator = get_coordinator("gossip:///shop")
coordinator.start()
REGISTRY.register(CoordinatorCollector(coordinator))
app = make_wsgi_app()
"""
GUNICORN = "gunicorn --workers 2 --bind 127.0.0.1:{port}"
WAYS = {
    "uvicorn on a Unix socket": "uvicorn asgi:app --workers 2 --uds {path}",
    "an inherited socket": "uvicorn asgi:app --fd {descriptor}",
    "gunicorn with reuse_port": f"{GUNICORN} --reuse-port -k uvicorn_worker.UvicornWorker asgi:app",
    "hypercorn on a Unix socket": "hypercorn asgi:app --workers 2 --worker-class asyncio --bind unix:{path}",
    "a collector under gevent": f"{GUNICORN} -k gevent wsgi:app",
    "a collector under uWSGI": "pyuwsgi --http-socket 127.0.0.1:{port} --workers 2 --master --lazy-apps "
    "--enable-threads --module wsgi:app",
}
"""`test_called_workers.py` scrapes the ordinary ports of uvicorn and gunicorn."""


def is_listening(address):
    with socket.socket(socket.AF_UNIX if isinstance(address, str) else socket.AF_INET) as probe:
        return probe.connect_ex(address) == 0


@pytest.mark.parametrize("way", WAYS)
def test_every_scrape_reports_both_workers(way, tmp_path, own_runtime_directory, monkeypatch):
    program, *arguments = WAYS[way].split()
    needs(program, *(["gevent", "uvicorn_worker"] if program == "gunicorn" else []))
    (tmp_path / "asgi.py").write_text(ASGI)
    (tmp_path / "wsgi.py").write_text(WSGI)
    monkeypatch.setenv("HOME", str(tmp_path))  # for gunicorn's control socket
    monkeypatch.setenv("UVICORN_TIMEOUT_WORKER_HEALTHCHECK", f"{LIMIT:g}")
    log, path, port, inherited = tmp_path / "log", f"{own_runtime_directory}/http", free_port(), []
    with ExitStack() as stack:
        if "--fd" in arguments:
            shared = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            port, inherited = shared.getsockname()[1], [shared.fileno()]
        values = {"port": port, "path": path, "descriptor": inherited and inherited[0]}
        command = [Path(sys.executable).with_name(program), *(each.format(**values) for each in arguments)]
        output = {"stdout": stack.enter_context(log.open("w")), "stderr": subprocess.STDOUT}
        for _ in range(2 if inherited else 1):
            stack.enter_context(
                spawned(*command, cwd=tmp_path, pass_fds=inherited, start_new_session=True, **output)
            )
        is_unix = "{path}" in WAYS[way]
        transport = httpx2.HTTPTransport(uds=path if is_unix else None)
        client = stack.enter_context(httpx2.Client(transport=transport, timeout=LIMIT))

        def scrape():
            """Return the datagrams that each worker has sent, and the number of omitted workers."""
            text = client.get(f"http://127.0.0.1:{port}/metrics", headers={"connection": "close"}).text
            sent = re.findall(r'^gossipgroups_sent_datagrams_total{worker="(.*)"} (.*)', text, re.M)
            omitted = re.findall(r"^gossipgroups_omitted_workers{.*} (.*)", text, re.M)
            return {worker: float(count) for worker, count in sent}, sum(map(float, omitted))

        wait_until(lambda: is_listening(path if is_unix else ("127.0.0.1", port)), log.read_text)
        wait_until(lambda: len(scrape()[0]) == 2, log.read_text)
        latest = {}
        for _ in range(20):
            sent, omitted = scrape()
            assert len(sent) + omitted == 2  # a busy machine can make a worker miss a scrape
            assert all(count >= latest.get(worker, 0) for worker, count in sent.items())
            latest |= sent
        assert len(latest) == 2
