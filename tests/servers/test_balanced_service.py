"""Runs the FastAPI recipe as three replicas of two workers, behind HAProxy and watched by Prometheus.

GOSSIPGROUPS_RESTARTS is the number of rolling restarts, by default one. With `-s`, the test prints its
figures. It is one test, because starting the replicas takes a third of its time.
"""

import csv
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from uuid import uuid4

import httpx2
import pytest

from tests.servers.recipes import RECIPES, SERVICE_WITH_LIFESPAN
from tests.support.manual import ROOT
from tests.support.packages import needs, report_missing
from tests.support.waiting import LIMIT, free_port, wait_until

RESTARTS = int(os.environ.get("GOSSIPGROUPS_RESTARTS", "1"))
REPLICAS, WORKERS = 3, 2
USERS, TURNS = 6, 10
THINKING_SECONDS = 0.1
POLL_SECONDS = 0.1

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform == "win32", reason="the servers need fork"),
    pytest.mark.timeout(600 * RESTARTS),
]

ENTRY = "    async with coordinator"
FINISH = "    server.finish_conversations(lambda: not conversations, timeout=600)\n"
TURN = f"""

conversations = {{}}

@app.post("/turn")
async def turn(message: dict):
    count = conversations.pop(message["id"], 0) + 1
    if count < {TURNS}:
        conversations[message["id"]] = count
    return count
"""

SUCCESSES = 'gossipgroups_call_attempts_total{outcome="succeeded"}'
CALL_ALERTS = {"GossipgroupsMemberFailing", "GossipgroupsGroupFailing", "GossipgroupsNoSuitableMember"}
OVERLOAD_ALERT = "GossipgroupsNodeStalls"
"""It is right to fire on an overloaded test machine."""


class Processes(ExitStack):
    """Starts programs in the site's directory, and kills them at the exit."""

    def __init__(self, site):
        super().__init__()
        self.site = site

    def start(self, name, *command):
        with (self.site.directory / f"{name}.log").open("w") as log:
            process = subprocess.Popen(
                command,
                cwd=self.site.directory,
                env=self.site.env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.callback(self._kill, process)
        return process

    def log_of(self, name):
        return (self.site.directory / f"{name}.log").read_text()

    def describe(self):
        return "\n".join(f"{log.name}:\n{log.read_text()}" for log in self.site.directory.glob("*.log"))

    def wait(self, condition):
        """Poll less often than usual, because most conditions are requests to another process."""
        wait_until(lambda: condition() or time.sleep(POLL_SECONDS), self.describe, 2 * LIMIT)

    @staticmethod
    def _kill(process):
        if process.poll() is None:
            with process, suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)


class Replica:
    def __init__(self, processes):
        self.processes, self.port = processes, free_port()
        self.name = f"replica-{self.port}"
        self.start()

    def start(self):
        command = f"uvicorn service:app --port {self.port} --workers {WORKERS} --no-access-log"
        self.process = self.processes.start(self.name, sys.executable, "-m", *command.split())

    def has_started(self):
        return self.processes.log_of(self.name).count("startup complete") == WORKERS

    def stop(self):
        self.process.terminate()
        self.processes.wait(lambda: self.process.poll() is not None)
        log = self.processes.log_of(self.name)
        assert (log.count("shutdown complete"), "Traceback" in log) == (WORKERS, False), log


class Balancer:
    """HAProxy with the manual's configuration, and this health check."""

    def __init__(self, processes, replicas, check):
        self.port, self._stats_port = free_port(), free_port()
        ports = iter(replica.port for replica in replicas)
        config = re.sub(r"192\.0\.2\.\d+:8000", lambda _: f"127.0.0.1:{next(ports)}", RECIPES["haproxy.cfg"])
        config = config.replace(":8080", f"127.0.0.1:{self.port}").replace("/ready", f"/{check}")
        own = f"global\n maxconn 100\n stats socket ipv4@127.0.0.1:{self._stats_port}\n"
        processes.site.write(f"{check}.cfg", f"{own}{config}\n")
        processes.start(f"haproxy-{check}", "haproxy", "-db", "-f", f"{check}.cfg")
        processes.wait(self.uses_all_replicas)

    def uses_all_replicas(self):
        with suppress(ConnectionError), socket.create_connection(("127.0.0.1", self._stats_port)) as stats:
            stats.sendall(b"show stat\n")
            with stats.makefile() as lines:
                states = [(row["status"], row["check_code"]) for row in csv.DictReader(lines)]
            return states.count(("UP", "200")) == REPLICAS
        return False


class Prometheus:
    """Scrapes each replica, and evaluates the shipped rules."""

    def __init__(self, processes, replicas):
        port = free_port()
        targets = [{"targets": [f"127.0.0.1:{replica.port}" for replica in replicas]}]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(ROOT / "docs" / "monitoring" / "alerts.yml")],
            "scrape_configs": [
                {"job_name": "shop", "metrics_path": "/gossip/metrics", "static_configs": targets}
            ],
        }
        processes.site.write("prometheus.yml", json.dumps(config))  # JSON is valid YAML
        options = (
            f"--config.file=prometheus.yml --storage.tsdb.path=data --web.listen-address=127.0.0.1:{port}"
        )
        processes.start("prometheus", "prometheus", *options.split())
        self._http = processes.enter_context(client_of(port))

    def is_ready(self):
        with suppress(httpx2.ConnectError):
            return self._http.get("/-/ready").is_success
        return False

    def _get(self, path, **parameters):
        return self._http.get(f"/api/v1/{path}", params=parameters).raise_for_status().json()["data"]

    def values(self, query):
        return [float(series["value"][1]) for series in self._get("query", query=query)["result"]]

    def alerts_so_far(self, state):
        found = self._get("query", query=f'last_over_time(ALERTS{{alertstate="{state}"}}[1d])')["result"]
        return {series["metric"]["alertname"] for series in found}

    def health_of_rules(self):
        return {rule["health"] for group in self._get("rules")["groups"] for rule in group["rules"]}


def client_of(port):
    return httpx2.Client(base_url=f"http://127.0.0.1:{port}", trust_env=False, timeout=LIMIT)


class Users:
    """Clients outside the cluster, which never repeat a request."""

    def __init__(self, balancer):
        self._port = balancer.port
        self.completed, self.lost = [], []

    @property
    def calls(self):
        """The number of calls within the cluster, if no conversation was lost."""
        return TURNS * len(self.completed)

    @contextmanager
    def talking(self):
        """Hold conversations during the block. Its exit waits for the open ones."""
        stop = threading.Event()

        def keep_talking():
            while not stop.is_set():
                self._converse(http)

        with client_of(self._port) as http, ThreadPoolExecutor(USERS) as threads:
            users = [threads.submit(keep_talking) for _ in range(USERS)]
            try:
                yield
            finally:
                stop.set()
                for user in users:
                    user.result()

    def _converse(self, http):
        message, named = {"id": uuid4().hex}, {}
        for turn in range(1, TURNS + 1):
            time.sleep(THINKING_SECONDS)
            try:
                reply = http.post("/chat", json=message, headers=named)
            except httpx2.TransportError as error:
                self.lost.append(f"turn {turn}: {error!r}")
                return
            if (reply.status_code, reply.text) != (200, str(turn)):
                self.lost.append(f"turn {turn}: {reply.status_code} {reply.text}")
                return
            named = {"x-member": reply.headers["x-member"]}
        self.completed.append(message["id"])


@pytest.fixture
def processes(site):
    needs("fastapi", "uvicorn")
    for program in ("haproxy", "prometheus"):
        if shutil.which(program) is None:
            report_missing(f"the program {program}")
    recipe = SERVICE_WITH_LIFESPAN
    assert recipe.count(ENTRY) == 1
    parts = [recipe.replace(ENTRY, FINISH + ENTRY), RECIPES["the end of service.py"], TURN]
    site.write("service.py", "\n".join(parts))
    site.env["UVICORN_TIMEOUT_WORKER_HEALTHCHECK"] = f"{LIMIT:g}"  # older releases lack the option
    with Processes(site) as started:
        yield started


def start_again(processes, replica, balancer):
    replica.start()
    processes.wait(lambda: replica.has_started() and balancer.uses_all_replicas())


def check_steady_metrics(processes, prometheus, users):
    """Each worker is reported once, by its own replica, and their counts add up to the calls."""
    processes.wait(prometheus.is_ready)
    per_replica = "count by (instance) (gossipgroups_reachable)"
    processes.wait(lambda: prometheus.values(per_replica) == [WORKERS] * REPLICAS)
    with users.talking():
        processes.wait(lambda: users.completed or users.lost)
    assert users.lost == []
    processes.wait(lambda: prometheus.values(f"sum({SUCCESSES})") == [users.calls])


def check_metrics_after_restarts(processes, prometheus, users):
    ended = time.time()
    has_scraped_all = f"count(timestamp(gossipgroups_reachable) > {ended})"
    processes.wait(lambda: prometheus.values(has_scraped_all) == [WORKERS * REPLICAS])
    assert prometheus.values(f"sum(resets({SUCCESSES}[1d]))") == [0]
    (increase,) = prometheus.values(f"sum(increase({SUCCESSES}[1d]))")
    (unseen,) = prometheus.values(f"sum(min_over_time({SUCCESSES}[1d]))")
    firing, pending = prometheus.alerts_so_far("firing"), prometheus.alerts_so_far("pending")
    print(f"increase() counts {increase:.0f} of {users.calls} calls, of which {unseen:.0f} preceded a series")
    print(f"alerts: {firing=}, {pending=}")
    # Prometheus can only estimate the calls before a series' first sample, and these series are short.
    assert 0.9 * (users.calls - unseen) <= increase <= 1.2 * users.calls
    assert firing <= {OVERLOAD_ALERT}
    assert pending.isdisjoint(CALL_ALERTS)  # they would need longer than this test to fire
    nodes = WORKERS * REPLICAS + len(("seed", "peer"))
    live_nodes = "instance:gossipgroups_live_nodes:sum"
    processes.wait(lambda: prometheus.values(live_nodes) == [nodes] * WORKERS * REPLICAS)
    assert prometheus.health_of_rules() == {"ok"}


def check_that_ignoring_the_stop_loses_conversations(processes, replicas):
    balancer = Balancer(processes, replicas, "live")
    users = Users(balancer)
    with users.talking():
        processes.wait(lambda: users.completed)
        for stops in range(1, 11):  # a request must arrive after the port has closed
            replicas[0].stop()
            processes.wait(lambda: not balancer.uses_all_replicas())
            if users.lost:
                print(f"with /live, {stops} stop(s) of one replica lost {len(users.lost)}: {users.lost[0]}")
                return
            start_again(processes, replicas[0], balancer)
    pytest.fail("no conversation was lost with /live, so the restarts with /ready prove nothing")


def test_rolling_restarts_lose_no_conversation_and_keep_the_metrics_right(processes):
    replicas = [Replica(processes) for _ in range(REPLICAS)]
    prometheus = Prometheus(processes, replicas)
    processes.wait(lambda: all(replica.has_started() for replica in replicas))
    balancer = Balancer(processes, replicas, "ready")
    users = Users(balancer)
    check_steady_metrics(processes, prometheus, users)
    with client_of(balancer.port) as public:
        assert public.get("/gossip/metrics").status_code == 403

    with users.talking():
        for replica in replicas * RESTARTS:
            replica.stop()
            start_again(processes, replica, balancer)
            assert users.lost == [], processes.describe()
    assert users.lost == [], processes.describe()
    print(f"{RESTARTS} rolling restart(s) lost none of {len(users.completed)} conversations")

    check_metrics_after_restarts(processes, prometheus, users)
    check_that_ignoring_the_stop_loses_conversations(processes, replicas)
