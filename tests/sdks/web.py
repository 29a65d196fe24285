"""A Flask application whose view calls the group, and its configuration for gunicorn.

The master imports it, so the transport is made before the fork, and before its coordinator starts.
"""

import os
import threading
from pathlib import Path

import flask
import httpx2

import gossipgroups
from gossipgroups.calling import GroupTransport
from tests.sdks.journal import Journal

coordinator = gossipgroups.get_coordinator()
http = httpx2.Client(transport=GroupTransport(coordinator, "agents"), base_url="http://agents", timeout=None)
application = flask.Flask(__name__)


@application.post("/")
def ask():
    messages = [{"role": "user", "content": flask.request.get_data(as_text=True)}]
    try:
        reply = http.post("/v1/chat/completions", json={"messages": messages}).raise_for_status()
    except httpx2.HTTPError as error:
        return repr(error), 502
    return reply.json()["choices"][0]["message"]["content"].split()


def report_views():
    journal = Journal(Path(os.environ["JOURNAL"]))
    for view in coordinator.views("agents"):
        journal.write_view("agents", view)


def post_worker_init(_worker):
    coordinator.start()
    threading.Thread(target=report_views, daemon=True).start()
