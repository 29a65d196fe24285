"""Runs the manual's lines for OpenTelemetry, in a process of their own because they patch httpx."""

import json
import subprocess
import sys

import pytest

from tests.support.manual import ROOT, blocks_of
from tests.support.waiting import LIMIT

SETUP = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

exporter, provider = InMemorySpanExporter(), TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
"""
CALLS = """
import asyncio, json, socket, sys, threading
from http.server import BaseHTTPRequestHandler, HTTPServer

from gossipgroups import get_coordinator, owner
from gossipgroups.calling import AsyncGroupTransport, GroupTransport

http = __import__(sys.argv[1])


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()

    def log_message(self, *arguments):
        pass


async def call_async():
    async with http.AsyncClient(transport=AsyncGroupTransport(coordinator, "agents", key=key)) as client:
        await client.get("http://agents/")


def key(request):
    return next(key for key in range(1000) if owner(["closed", "open"], key) == "closed")


server = HTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
with socket.socket() as closed, get_coordinator("gossip://?bind=127.0.0.1:0") as coordinator:
    closed.bind(("127.0.0.1", 0))
    for name, port in (("closed", closed.getsockname()[1]), ("open", server.server_port)):
        coordinator.join_group("agents", {"port": port}, create=True, member_id=name).get()
    with http.Client(transport=GroupTransport(coordinator, "agents", key=key)) as client:
        client.get("http://agents/")
    asyncio.run(call_async())
    http.get(f"http://127.0.0.1:{server.server_port}/", trust_env=False)
spans = exporter.get_finished_spans()
print(json.dumps([(span.attributes.get("gossipgroups.member_id"), span.status.is_ok) for span in spans]))
"""


@pytest.mark.parametrize("package", ["httpx", "httpx2"])
def test_span_of_each_attempt_names_its_member(sdks, own_runtime_directory, package):
    (lines,) = [
        block.code for block in blocks_of(ROOT / "docs/monitoring.md") if "opentelemetry" in block.code
    ]
    if package == "httpx":
        lines = lines.replace("HTTPX2ClientInstrumentor", "HTTPXClientInstrumentor")
    command = [sys.executable, "-c", SETUP + lines + CALLS, package]
    result = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    assert json.loads(result.stdout) == [["closed", False], ["open", True]] * 2 + [[None, True]]
