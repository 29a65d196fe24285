"""The processes of a test, on two hosts: `near` has the callers and one member, and `far` has two members.

Importing the SDKs takes seconds, so the processes are forked from a server that has imported them.
"""

import asyncio
import multiprocessing
import os
import pkgutil
import signal
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

from gossipgroups import Key
from sims.processes.namespaces import enter_namespace
from tests.sdks.journal import Journal
from tests.sdks.work import CONCURRENCY, GROUPS, PARTS, PATIENCE, WEB_ADDRESS, client_of
from tests.support.process import spawned
from tests.support.waiting import LIMIT, wait_until

ROOT = Path(__file__).parents[2]
NEAR, FAR = "10.0.0.1", "10.0.0.2"
SEED = f"{NEAR}:7946"
CLUSTER = "sdks"
KEYS = "env:SDKS_CLUSTER_KEY"
KEY = {KEYS.removeprefix("env:"): Key(bytes(range(32))).text}
SEED_URL = f"gossip:///{CLUSTER}?bind={SEED}&keys={KEYS}"
DROP_EVERYTHING = """table inet lost {
    chain input { type filter hook input priority 0; policy drop; }
    chain output { type filter hook output priority 0; policy drop; }
}"""


def url_on(address):
    return f"gossip://{SEED}/{CLUSTER}?bind={address}:0&keys={KEYS}"


def run_on_host(namespace, program, *arguments):
    enter_namespace(namespace)
    os.environ.update(KEY)
    asyncio.run(pkgutil.resolve_name(program)(*arguments))


@dataclass
class Call:
    """A call as its client and the members recorded it. `began` is an index of the journal."""

    id: str
    began: int
    receivers: list[str] = field(default_factory=list)
    parts: list[str] | None = None
    error: str | None = None

    @property
    def client(self):
        return client_of(self.id)

    @property
    def has_succeeded(self):
        return self.parts == PARTS


class Fleet(ExitStack):
    """A member is one process for each of the `GROUPS`. Its name is new at each start."""

    far = FAR

    def __init__(self, lab, directory):
        super().__init__()
        self.journal = Journal(directory)
        self.members = {}
        """The address of each running member."""
        self._hosts = dict(zip((NEAR, FAR), lab.hosts(2, "10.0.0.{}/24"), strict=True))
        self._processes = defaultdict(list)
        self._numbers = count(1)
        self._context = multiprocessing.get_context("forkserver")
        self._context.set_forkserver_preload([__name__, "tests.sdks.clients", "tests.sdks.servers"])

    def start(self):
        """Start everything, and wait until every client is being served by every member."""
        members = [self.start_member(address) for address in (NEAR, FAR, FAR)]
        self._start_gunicorn()
        self._caller = self._fork(NEAR, "tests.sdks.clients:call_forever", SEED_URL, self.journal)
        self._wait(lambda: self.journal.read("clients"), "the callers' start")
        self._clients = set(self.journal.read("clients")[0]["names"])
        for member in members:
            self.wait_until_serving(member)

    def start_member(self, address):
        member = f"member{next(self._numbers)}"
        self.members[member] = address
        url = url_on(address)
        for group in GROUPS:
            process = self._fork(
                address, "tests.sdks.servers:serve", url, self.journal, member, group, address
            )
            self._processes[member].append(process)
        return member

    def members_on(self, address):
        return [member for member in self.members if self.members[member] == address]

    def hold(self, member):
        """Make a member keep one call of each client open, after the first part. Return their ids."""

        def held():
            return {event["call"] for event in self.journal.read("held", member=member)}

        self.journal.hold_flag(member).touch()
        self._wait_for_all_clients(held, f"a call that {member} holds")
        return held()

    def release(self, member):
        self.journal.hold_flag(member).unlink()

    def terminate(self, member):
        for process in self._processes[member]:
            process.terminate()

    def kill(self, member):
        for process in self._processes[member]:
            process.kill()
        self.wait_for_exit(member)

    def lose_machine(self, address):
        self._hosts[address].nft(DROP_EVERYTHING)
        for member in self.members_on(address):
            self.kill(member)

    @contextmanager
    def cut_off(self, address, *, is_frozen):
        """Drop a machine's traffic during the block. A frozen machine's processes stand still too."""
        frozen = [
            each for member in self.members_on(address) for each in self._processes[member] if is_frozen
        ]
        self._hosts[address].nft(DROP_EVERYTHING)
        for process in frozen:
            os.kill(process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            self._hosts[address].nft("delete table inet lost")
            for process in frozen:
                os.kill(process.pid, signal.SIGCONT)

    def wait_for_exit(self, member):
        """Return the exit statuses of a member's processes."""
        processes = self._processes[member]
        self._wait(lambda: not any(process.is_alive() for process in processes), f"the exit of {member}")
        del self.members[member]
        return [process.exitcode for process in processes]

    def wait_until_absent(self, member):
        """Wait until a member is in the view of no calling process."""

        def is_listed():
            latest = {view["observer"]: view["members"] for view in self.journal.read("view")}
            return any(member in members for members in latest.values())

        self._wait(lambda: not is_listed(), f"the leave of {member}")

    def wait_until_serving(self, member):
        """Wait until a member receives a new call from each client."""
        since = self.journal.mark()

        def received():
            events = self.journal.read("received", member=member)
            return [event["call"] for event in events if event["index"] > since]

        self._wait_for_all_clients(received, f"a call that reaches {member}")

    def wait_for_end(self, ids):
        def still_open():
            return ids - {event["call"] for event in self.journal.read("ended")}

        self._wait(lambda: not still_open(), lambda: f"the end of {sorted(still_open())}")

    def calls(self):
        """Wait for the end of all calls that have begun, and return them."""
        calls = {event["call"]: Call(event["call"], event["index"]) for event in self.journal.read("began")}
        self.wait_for_end(calls.keys())
        for event in self.journal.read("received"):
            if call := calls.get(event["call"]):
                call.receivers.append(event["member"])
        for event in self.journal.read("ended"):
            if call := calls.get(event["call"]):
                call.parts, call.error = event["parts"], event["error"]
        return list(calls.values())

    def _wait_for_all_clients(self, ids, what):
        def missing():
            return self._clients - set(map(client_of, ids()))

        self._wait(lambda: not missing(), lambda: f"{what}, from {sorted(missing())}")

    def _wait(self, condition, what):
        def has_happened():
            time.sleep(0.05)  # the conditions read the whole journal
            assert self._caller.is_alive(), "the callers' process has exited"
            return condition()

        def describe():
            errors = [event for event in self.journal.read("ended") if event["error"]]
            return f"{what() if callable(what) else what}; the last failures: {errors[-5:]}"

        wait_until(has_happened, describe, PATIENCE)

    def _fork(self, address, program, *arguments):
        process = self._context.Process(
            target=run_on_host, args=(self._hosts[address].name, program, *arguments), daemon=True
        )
        process.start()
        self.callback(process.join, LIMIT)
        self.callback(process.kill)
        return process

    def _start_gunicorn(self):
        command = [sys.executable, "-m", "gunicorn", "--config", "python:tests.sdks.web"]
        command += ["--bind", WEB_ADDRESS, "--workers", "2", "--threads", str(CONCURRENCY)]
        command += ["--log-level", "warning", "--timeout", "0", "tests.sdks.web:application"]
        settings = {"SEEDS": SEED, "CLUSTER": CLUSTER, "BIND": f"{NEAR}:0", "KEYS": KEYS}
        environment = os.environ | KEY | {f"GOSSIPGROUPS_{name}": value for name, value in settings.items()}
        environment["JOURNAL"] = str(self.journal.directory)
        options = {"cwd": ROOT, "env": environment, "stdin": subprocess.DEVNULL, "start_new_session": True}
        self.enter_context(spawned(*self._hosts[NEAR].within, *command, **options))
