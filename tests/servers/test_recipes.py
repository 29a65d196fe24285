"""Runs the code of docs/servers.md in the real servers, through a restart of their workers and a shutdown.

A test is skipped if its packages are missing, unless GOSSIPGROUPS_SERVERS=required. GOSSIPGROUPS_UWSGI
is the command of another uWSGI to test, such as `uwsgi_python3`. GOSSIPGROUPS_OUTAGE=60 keeps the seed down
for that many seconds, replaces the workers throughout, and checks how soon the job runs again.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import gossipgroups as gg
from tests.docs.test_pages import ROOT, blocks_of
from tests.support.packages import needs
from tests.support.waiting import LIMIT, address_of, free_port, wait_until

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform == "win32", reason="the servers need fork")]

RECIPES = {
    block.code.partition("\n")[0].removeprefix("# "): block.code.replace("0.0.0.0", "127.0.0.1")
    for block in blocks_of(ROOT / "docs" / "servers.md")
    if block.language in ("python", "ini", "text")
}
"""The page's files, by the name in their first line. They listen on loopback, as the tests' nodes do."""
OUTAGE = float(os.environ.get("GOSSIPGROUPS_OUTAGE", "0"))
RECOVERY_SECONDS = 15

DJANGO_SETTINGS = """
SECRET_KEY, DEBUG, ROOT_URLCONF, WSGI_APPLICATION = "test", True, "settings", "wsgi.application"
urlpatterns = []
"""
SLOW_VIEW = """
import os, pathlib, time
from django.http import HttpResponse
from django.urls import path

def wait_for_shutdown(request):
    log = pathlib.Path("log")
    signals = log.read_text().count("Gracefully killing")
    pathlib.Path(f"busy-{os.getpid()}").touch()
    while log.read_text().count("Gracefully killing") == signals:
        time.sleep(0.05)
    return HttpResponse()

urlpatterns = [path("", wait_for_shutdown)]
"""
CELERY_SETTINGS = f"""
worker_proc_alive_timeout, worker_max_tasks_per_child = {LIMIT}, 1
broker_transport_options = dict(data_folder_in="queue", data_folder_out="queue", control_folder="control")
worker_enable_remote_control = False
"""


class Site:
    """A server in a project directory, its seed, and a peer that watches its workers."""

    def __init__(self, seed, peer, directory):
        self.seed, self.port = seed, free_port()
        self.peer, self.directory, self.server = peer, directory, None
        self.joined, self.reasons, self.tracebacks = set(), {}, 0
        peer.create_group("workers").get(LIMIT)
        peer.watch_join_group("workers", lambda event: self.joined.add(pid_of(event)))
        peer.watch_leave_group("workers", lambda event: self.reasons.update({pid_of(event): event.reason}))
        shutil.copy(Path(__file__).with_name("reminders.py"), directory)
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


@pytest.fixture
def site(tmp_path):
    with (
        gg.get_coordinator(f"gossip://?bind=127.0.0.1:{free_port()}", "seed", seeds=()) as seed,
        gg.get_coordinator("gossip://", "peer", seeds=[address_of(seed)]) as peer,
    ):
        site = Site(seed, peer, tmp_path)
        yield site
        if site.server is not None:
            with site.server, suppress(ProcessLookupError, PermissionError):
                os.killpg(site.server.pid, signal.SIGKILL)


def gunicorn(site, options):
    site.env["HOME"] = str(site.directory)  # for its control socket
    return f"gunicorn --bind 127.0.0.1:{site.port} --workers 2 {options}"


@pytest.mark.parametrize("worker_class", ["sync", "gthread --preload", "gevent"])
def test_gunicorn(site, worker_class):
    needs("gunicorn", *(["gevent"] if "gevent" in worker_class else []))
    command = gunicorn(site, f"--worker-class {worker_class} reminders:application")
    site.start(command, ["background.py", "gunicorn.conf.py"], workers=2)
    if OUTAGE or worker_class == "gevent":
        site.replace_workers_without_seed(site.hang_up, site.request)
    else:
        site.reload()
    site.shut_down_and_check()


def test_gunicorn_master_may_import_the_library(site, monkeypatch):
    needs("gunicorn")
    recipe = f"from gossipgroups import get_coordinator\n{RECIPES['gunicorn.conf.py']}"
    monkeypatch.setitem(RECIPES, "gunicorn.conf.py", recipe)
    site.start(gunicorn(site, "reminders:application"), ["background.py", "gunicorn.conf.py"], workers=2)
    site.shut_down_and_check()


def test_gunicorn_with_uvicorn_worker(site):
    needs("gunicorn", "uvicorn_worker")
    command = gunicorn(site, "--worker-class uvicorn_worker.UvicornWorker reminders:asgi_application")
    site.start(command, ["background.py", "gunicorn.conf.py"], workers=2)
    site.wait(lambda: site.log.count("startup complete") == 2)  # uvicorn now handles the signals
    site.write("second-sigterm", "")  # as gunicorn 23 sends at a reload
    site.shut_down_and_check()


def test_django_in_gunicorn(site):
    needs("django", "gunicorn")
    site.write("settings.py", DJANGO_SETTINGS)
    site.start(gunicorn(site, "wsgi:application"), ["background.py", "wsgi.py"], workers=2)
    site.reload()
    site.shut_down_and_check()


def test_django_runserver(site):
    needs("django")
    site.write("settings.py", DJANGO_SETTINGS)
    site.start(f"django runserver 127.0.0.1:{free_port()}", ["background.py", "wsgi.py"], workers=1)

    def edit():
        # The reloader misses changes before its first scan. A new worker sees none, because its predecessor
        # has announced the reload by then.
        site.wait(lambda: "reloading" in site.log or (site.directory / "settings.py").touch())

    site.replace_workers(edit)
    site.shut_down_and_check(site.owner)


def test_flask_reloader(site):
    needs("flask")
    site.start(f"flask run --debug --port {site.port}", ["background.py", "app.py"], workers=1)
    # A worker joins while it loads the application, so wait until it serves before ending it. Earlier,
    # SIGTERM has no handler yet, or Werkzeug closes the socket under its own thread and prints a traceback.
    site.request()

    def edit():  # as for Django
        site.wait(lambda: "reloading" in site.log or (site.directory / "reminders.py").touch())

    site.replace_workers(edit)
    assert site.server.pid not in site.joined
    site.request()
    site.shut_down_and_check(site.owner)


def uwsgi(options, port=0):
    command = os.environ.get("GOSSIPGROUPS_UWSGI", "").split()
    if not command:
        needs("pyuwsgi")
        # Otherwise a reload would run the interpreter outside its virtual environment.
        command = [Path(sys.executable).with_name("pyuwsgi"), "--binary-path", sys.executable]
    return [*command, "--http-socket", f"127.0.0.1:{port}", *options.split()]


def test_django_in_uwsgi(site):
    """The workers are busy at the shutdown, when uWSGI would skip their cleanup without the recipe's hook."""
    needs("django")
    site.write("settings.py", DJANGO_SETTINGS + 'ROOT_URLCONF = "urls"')
    site.write("urls.py", SLOW_VIEW)
    command = uwsgi("--ini uwsgi.ini --workers 2 --hook-accepting print:ready", site.port)
    site.start(command, ["background.py", "wsgi.py", "uwsgi.ini"], 2)
    # A worker joins while it loads the application, and misses a reload until it has signal handlers.
    site.wait(lambda: site.log.count("(accepting)") == 2)
    site.replace_workers_without_seed(site.hang_up, site.request)
    with ExitStack() as clients:
        for _ in site.workers:
            client = clients.enter_context(socket.create_connection(("127.0.0.1", site.port), LIMIT))
            client.sendall(b"GET / HTTP/1.0\r\nHost: localhost\r\n\r\n")
        site.wait(lambda: len(list(site.directory.glob("busy-*"))) == 2)
        site.shut_down_and_check()


START = "import background\nfrom reminders import application\nbackground.start()"
POSTFORK = "import uwsgi\nuwsgi.post_fork_hook = background.start"


@pytest.mark.parametrize(
    ("options", "fix"),
    [("--master -T", "--lazy-apps"), ("--workers 2 -T", "--lazy-apps"), ("", "--enable-threads")],
)
def test_uwsgi_setup_that_cannot_work_is_refused(site, options, fix):
    site.write("app.py", START)
    site.launch(uwsgi(f"--need-app --module app {options}"), ["background.py"])
    site.wait(lambda: site.server.poll() is not None or site.owner or "spawned" in site.log)
    if fix == "--enable-threads" and "threads support is disabled" not in site.log:
        pytest.skip("this uWSGI always enables threads")
    assert "InvalidValue: cannot start a coordinator in uWSGI" in site.log
    assert f"add {fix}" in site.log
    assert not site.joined


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ("--module app --threads 2", START),
        ("--module app --master -T", START.replace("background.start()", POSTFORK)),
        ("--module reminders --master --mule=app.py", f"{START}\nimport time\nwhile True: time.sleep(1)"),
    ],
    ids=["single process", "postfork hook", "mule"],
)
def test_uwsgi_setup_without_lazy_apps_runs_the_job(site, options, code):
    site.write("app.py", code)
    site.start(uwsgi(f"--need-app {options}"), ["background.py"], workers=1)


@pytest.fixture
def celery(site):
    needs("celery")
    (site.directory / "queue").mkdir()
    site.write("celeryconfig.py", CELERY_SETTINGS)
    del site.env["DJANGO_SETTINGS_MODULE"]
    # In the environment, so that Celery cannot fall back to its default broker, a local AMQP server.
    site.env.update(CELERY_BROKER_URL="filesystem://", CELERY_CONFIG_MODULE="celeryconfig")
    return "celery --app tasks worker --concurrency 1", ["background.py", "tasks.py"]


def test_celery_fails_to_boot_without_its_key_file(site, celery):
    site.env["GOSSIPGROUPS_KEYS"] = str(site.directory / "missing.keys")
    site.launch(*celery)
    site.wait(lambda: site.server.poll() is not None)
    assert site.server.returncode != 0
    assert "missing.keys" in site.log


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_celery_shutdown(site, celery, method):
    site.write("celeryconfig.py", f"{CELERY_SETTINGS}worker_pool_start_method = {method!r}")
    site.start(*celery, workers=1)
    site.shut_down_and_check()


def test_celery_restart(site, celery):
    """No shutdown follows, because it would kill the new process by ending the thread that forked it."""

    def run_task():  # after which Celery replaces the process
        command = [sys.executable, "-m", "celery", "--app", "tasks", "call", "celery.accumulate"]
        subprocess.run(command, cwd=site.directory, env=site.env, timeout=LIMIT, check=True)

    def serve():
        waiting = site.warned
        run_task()
        site.wait(lambda: not any(map(exists, waiting)))

    site.start(*celery, workers=1)
    site.replace_workers_without_seed(run_task, serve)
    site.check()


BILLIARD_PROGRAM = """
import billiard, signal, sys, time, background

def work():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    background.start()
    while True:
        time.sleep(0.1)

child = billiard.get_context("fork").Process(target=work)
child.start()
child.join()
"""


def test_billiard_process(site):
    needs("billiard")
    site.write("program.py", BILLIARD_PROGRAM)
    site.start("program", ["background.py"], workers=1)
    site.shut_down_and_check(site.owner)


@pytest.mark.parametrize("workers", [1, 2])
def test_uvicorn(site, workers):
    needs("uvicorn", "fastapi")
    command = f"uvicorn service:app --port {site.port} --timeout-worker-healthcheck {LIMIT:g}"
    if workers == 1:
        site.write("fail-once", "")
        site.tracebacks = 1
    site.start(f"{command} --workers {workers}", ["service.py"], workers)
    if workers > 1:  # a lone process has no supervisor to restart it
        site.replace_workers_without_seed(site.hang_up, site.request)
    site.shut_down_and_check()
