"""Calls and scrapes the FastAPI recipe, cut down to have no job, in the real servers, through a restart."""

import re
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx2
import pytest

from gossipgroups.calling import GroupTransport
from tests.servers.recipes import RECIPES, SERVICE_WITH_LIFESPAN, gunicorn
from tests.support.packages import needs
from tests.support.waiting import LIMIT

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform == "win32", reason="the servers need fork")]

CALLERS = 3
GROUP = "agents"
ROUTES = """
import asyncio, os, pathlib

@app.post("/work")
async def work_briefly():
    await asyncio.sleep(0.2)  # so that calls are open at the signal
    return {"name": coordinator.member_id, "pid": os.getpid()}

def finishing(server):
    server.finish_conversations(pathlib.Path("done").exists, timeout=600)
    return server
"""


def write_agent(site, changes=None):
    """Save the recipe with more routes, after replacing each key of `changes` with its value."""
    recipe = SERVICE_WITH_LIFESPAN if changes else RECIPES["service.py"]
    for old, new in (changes or {}).items():
        assert recipe.count(old) == 1
        recipe = recipe.replace(old, new)
    site.write("agent.py", recipe + ROUTES)


def command_of(site, way):
    needs("fastapi", "uvicorn", *(["gunicorn", "uvicorn_worker"] if way == "gunicorn" else []))
    if way == "gunicorn":
        return gunicorn(site, "--worker-class uvicorn_worker.UvicornWorker agent:app")
    options = {"single": "", "workers": "--workers 2", "reload": "--reload"}[way]
    site.env["UVICORN_TIMEOUT_WORKER_HEALTHCHECK"] = f"{LIMIT:g}"  # older releases lack the option
    return f"uvicorn agent:app --port {site.port} --no-access-log {options}"


def members_of(site):
    return site.peer.get_members_with_capabilities(GROUP).get(LIMIT)


def is_scrape_complete(site):
    """Return whether a scrape of the outer port reports exactly the processes that are members."""
    try:
        reply = httpx2.get(f"http://127.0.0.1:{site.port}/gossip/metrics", trust_env=False, timeout=LIMIT)
    except httpx2.TransportError:  # a member may answer calls before the outer server listens
        return False
    scraped = re.findall(r'^gossipgroups_reachable{worker="(\d+)-', reply.text, re.M)
    return sorted(scraped) == sorted(member.rpartition("-")[2] for member in members_of(site))


@contextmanager
def calling(site):
    """Yield the growing list of members that have replied. The exit raises the first failure."""
    repliers, stop = [], threading.Event()

    def keep_calling():
        while not stop.is_set():
            reply = http.post(f"http://{GROUP}/work").raise_for_status()  # a POST is never repeated
            member = reply.extensions["member_id"]
            assert member == reply.json()["name"]
            assert member.rpartition("-")[2] == str(reply.json()["pid"])
            repliers.append(member)

    transport = GroupTransport(site.peer, GROUP)
    with httpx2.Client(transport=transport, timeout=LIMIT) as http, ThreadPoolExecutor(CALLERS) as threads:
        callers = [threads.submit(keep_calling) for _ in range(CALLERS)]
        try:
            yield repliers
        finally:
            stop.set()
            for caller in callers:
                caller.result()


def stop(site, number=signal.SIGTERM):
    # A worker answers calls before its startup ends, and some uvicorns skip the shutdown if stopped then.
    site.wait(lambda: site.log.count("startup complete") == site.log.count("Waiting for application startup"))
    site.server.send_signal(number)
    site.server.wait(LIMIT)
    assert not members_of(site)
    assert "Traceback" not in site.log
    assert site.log.count("Application shutdown complete") == site.log.count("Application startup complete")


@pytest.mark.parametrize(("way", "workers"), [("single", 1), ("workers", 2), ("reload", 1), ("gunicorn", 2)])
def test_restart_loses_no_call_and_the_member_is_the_worker_that_replied(site, way, workers):
    command = command_of(site, way)
    write_agent(site)
    site.peer.create_group(GROUP).get(LIMIT)
    site.launch(command, [])
    with calling(site) as repliers:
        site.wait(lambda: len(set(repliers)) == site.log.count("startup complete") == workers)
        old = set(repliers)
        if way == "single":
            stop(site)
            site.launch(command, [])
        elif way == "reload":  # the reloader misses changes before its first scan
            site.wait(lambda: "Reloading" in site.log or (site.directory / "agent.py").touch())
        else:
            site.hang_up()
        site.wait(lambda: len(set(repliers) - old) >= workers and old.isdisjoint(members_of(site)))
    print(f"{way}: none of {len(repliers)} calls failed")
    site.wait(lambda: is_scrape_complete(site))
    stop(site)


def test_worker_finishes_its_conversations(site):
    write_agent(site, {"server.in_lifespan": "finishing(server).in_lifespan"})
    site.peer.create_group(GROUP).get(LIMIT)
    site.launch(command_of(site, "single"), [])
    site.wait(lambda: "startup complete" in site.log)
    site.server.terminate()
    site.wait(lambda: any("gossipgroups.draining" in each for each in members_of(site).values()))
    (member,) = members_of(site)
    transport = GroupTransport(site.peer, GROUP, to=lambda _: member)
    with httpx2.Client(transport=transport, timeout=LIMIT) as http:
        assert http.post(f"http://{GROUP}/work").is_success
    site.write("done", "")
    site.server.wait(LIMIT)
    assert "Application shutdown complete" in site.log


@pytest.mark.parametrize("way", ["single", "gunicorn"])
def test_refused_join_stops_the_worker(site, way):
    write_agent(site, {'None), coordinator, "agents")': 'None), coordinator, "agents", "billing")'})
    site.peer.join_group(GROUP, member_id="billing", create=True).get(LIMIT)
    site.launch(command_of(site, way), [])
    assert site.server.wait(LIMIT) != 0
    assert "MemberAlreadyJoined" in site.log


def test_reload_keeps_the_replica_ready(site):
    write_agent(site, {"server.in_lifespan": "finishing(server).in_lifespan"})
    site.peer.create_group(GROUP).get(LIMIT)
    site.launch(command_of(site, "workers"), [])
    site.wait(lambda: site.log.count("startup complete") == len(members_of(site)) == 2)
    site.hang_up()
    site.wait(lambda: any("gossipgroups.draining" in each for each in members_of(site).values()))
    # Each probe has a connection of its own, so that some of them reach the stopping worker.
    url, headers = f"http://127.0.0.1:{site.port}/gossip/ready", {"connection": "close"}
    with (
        httpx2.Client(headers=headers, trust_env=False, timeout=LIMIT) as http,
        ThreadPoolExecutor(4) as pool,
    ):
        assert set(pool.map(lambda _: http.get(url).status_code, range(100))) == {200}
    site.write("done", "")
    site.wait(lambda: site.log.count("shutdown complete") == 2)
    stop(site)
