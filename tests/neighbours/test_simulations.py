"""Simulations beside error trackers, clock mockers and debuggers, each in a process of its own."""

import itertools
import json
import socket
import subprocess
import sys
from importlib.util import find_spec

import pytest

from tests.support.process import spawned

pytestmark = pytest.mark.long

PLAYS = """
import asyncio, threading, time
from concurrent.futures import ThreadPoolExecutor
import trio
from gossipgroups import InvalidValue, get_coordinator, open_coordinator
from gossipgroups.testing import Schedule, SimulatedNetwork
from gossipgroups.transport.network import current_network

URL, ended = "gossip://a?bind=0.0.0.0:7946", []

async def in_trio(host):
    async with open_coordinator(host, bind="0.0.0.0:7946", seeds=["a"]):
        await trio.sleep(10)
        ended.append("trio")

async def in_asyncio(host):
    async with get_coordinator(URL, host):
        await asyncio.sleep(10)
        ended.append("asyncio")

def in_threads(host):
    with get_coordinator(URL, host), ThreadPoolExecutor() as pool:
        began = time.monotonic(), time.time()
        (timer := threading.Timer(4, time.sleep, [3])).start()
        timer.join()
        pool.submit(time.sleep, 3).result()
        assert (round(time.monotonic() - began[0]), round(time.time() - began[1])) == (10, 10)
        ended.append("threads")

def play(*backends):
    ended.clear()
    for backend in backends:
        Schedule(("a",)).play(globals()[f"in_{backend}"], backend=backend, within=10)
    assert tuple(ended) == backends

def check_inheritance():
    seen = []
    def note():
        seen.append(current_network.get())
    with SimulatedNetwork() as network, ThreadPoolExecutor() as pool:
        for thread in threading.Thread(target=note), threading.Timer(0, note):
            thread.start()
            thread.join()
        pool.submit(note).result()
    assert seen == [network] * 3, seen
"""

SENTRY = """
import sentry_sdk, sentry_sdk.transport

class Discard(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope): pass

def instrument():
    sentry_sdk.init(
        "http://key@127.0.0.1:9/1", transport=Discard, release="1", auto_enabling_integrations=False
    )

def mark():
    sentry_sdk.get_isolation_scope().set_tag("mark", "set")

def read_mark():
    return sentry_sdk.get_isolation_scope()._tags.get("mark")
"""

OPENTELEMETRY = """
from opentelemetry import context
from opentelemetry.instrumentation.threading import ThreadingInstrumentor

instrument = ThreadingInstrumentor().instrument

def mark():
    context.attach(context.set_value("mark", "set"))

def read_mark():
    return context.get_value("mark")
"""

DURING_A_PLAY = """
Schedule(("a",)).play(lambda host: (instrument(), in_threads(host)), backend="threads", within=10)
assert ended == ["threads"]
"""


def run(package, program):
    for name in itertools.accumulate(package.split("."), "{}.{}".format):
        if find_spec(name) is None:
            pytest.skip(f"needs {package}")
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=120, check=False
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stderr


@pytest.mark.parametrize("start", ["instrument()", DURING_A_PLAY], ids=["before", "during"])
@pytest.mark.parametrize(
    ("package", "setup"),
    [("sentry_sdk", SENTRY), ("opentelemetry.instrumentation.threading", OPENTELEMETRY)],
    ids=["sentry", "opentelemetry"],
)
def test_instrumented_threads_are_simulated_and_stay_instrumented(package, setup, start):
    run(
        package,
        PLAYS
        + setup
        + start
        + """
play("threads")
check_inheritance()
mark()
marks = []
(thread := threading.Thread(target=lambda: marks.append(read_mark()))).start()
thread.join()
assert marks == ["set"]
""",
    )


def test_freezegun_is_refused_only_for_threads_and_only_while_active():
    run(
        "freezegun",
        f"""
import freezegun, time
import msgpack  # warns about the size of a fake datetime
real = time.time
with freezegun.freeze_time("2024-01-01"):
    exec({PLAYS!r})  # the library is first imported here
    play("trio", "asyncio")
    try:
        play("threads")
    except InvalidValue as error:
        assert "freezegun" in str(error)
    else:
        raise AssertionError("not refused")
play("threads")
with freezegun.freeze_time("2024-01-01"):
    assert time.time() == 1704067200
assert time.time is real
""",
    )


def test_all_back_ends_keep_virtual_time_under_and_after_time_machine():
    run(
        "time_machine",
        f"""
import time_machine
with time_machine.travel(1704067200, tick=False):
    exec({PLAYS!r})  # the library is first imported here
    play("trio", "asyncio", "threads")
    assert time.time() == 1704067200
play("threads")
""",
    )


def test_program_can_import_and_use_time_machine():
    run(
        "time_machine",
        f"""{PLAYS}
async def travel(host):
    import time_machine
    with time_machine.travel(1704067200, tick=False):
        await trio.sleep(1)

Schedule(("a",)).play(travel, within=1)
play("trio", "threads")
""",
    )


DEBUGGED = """
import threading, time, debugpy
from gossipgroups.testing import Schedule

def program(host):
    (sleeper := threading.Thread(target=time.sleep, args=[3])).start()  # no frame of the program
    sleeper.join()
    pass  # breakpoint
    print(time.monotonic(), flush=True)
    time.sleep(100)

def check(up):
    now = time.monotonic()  # breakpoint
    print(now, flush=True)
    return True

print(debugpy.listen(("127.0.0.1", 0))[1], flush=True)
debugpy.wait_for_client()
Schedule(("a",)).play(program, backend="threads", after_calm=check, within=1)
print("passed", flush=True)
"""


class Editor:
    """A client of the Debug Adapter Protocol."""

    def __init__(self, stream):
        self._stream, self._numbers, self._received = stream, itertools.count(1), []

    def send(self, command, **arguments):
        body = json.dumps(
            {"seq": next(self._numbers), "type": "request", "command": command, "arguments": arguments}
        ).encode()
        self._stream.write(b"Content-Length: %d\r\n\r\n%s" % (len(body), body))
        self._stream.flush()

    def receive(self, name):
        """Return the body of the next event or response with this name."""
        while True:
            for message in self._received:
                if name in (message.get("event"), message.get("command")):
                    self._received.remove(message)
                    return message.get("body")
            size = int(self._stream.readline().split()[1])
            self._stream.readline()
            self._received.append(json.loads(self._stream.read(size)))

    def call(self, command, **arguments):
        self.send(command, **arguments)
        return self.receive(command)


@pytest.mark.skipif(find_spec("debugpy") is None, reason="needs debugpy")
def test_variables_can_be_inspected_in_debugpy_while_virtual_time_stands_still(tmp_path):
    (path := tmp_path / "debugged.py").write_text(DEBUGGED)
    lines = [{"line": n} for n, line in enumerate(DEBUGGED.splitlines(), 1) if line.endswith("# breakpoint")]
    with spawned(sys.executable, path, stdout=subprocess.PIPE, text=True) as child:
        address = "127.0.0.1", int(child.stdout.readline())
        with socket.create_connection(address, 120) as link, link.makefile("rwb") as stream:
            editor = Editor(stream)
            editor.call("initialize", adapterID="python")
            editor.send("attach", justMyCode=True)
            editor.receive("initialized")
            editor.call("setBreakpoints", source={"path": str(path)}, breakpoints=lines)
            editor.call("configurationDone")
            for variable, value, now in ("host", "'a'", 3), ("len(up)", "1", 6):
                thread = editor.receive("stopped")["threadId"]
                frame = editor.call("stackTrace", threadId=thread)["stackFrames"][0]["id"]
                assert editor.call("evaluate", expression=variable, frameId=frame)["result"] == value
                editor.call("continue", threadId=thread)
                assert float(child.stdout.readline()) == now
            assert child.stdout.readline() == "passed\n"
