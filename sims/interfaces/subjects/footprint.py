"""The start, memory and idle time of minimal programs: ours, kinship's, and a floor for any Python library.

Each program prints its address and its CPU time once it has joined, and then idles.
"""

import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack

from sims.interfaces.baselines import generate_key
from sims.interfaces.hosts import CLUSTER
from sims.interfaces.rows import BYTES, CPU, Row
from sims.interfaces.subjects.idle import DRAIN
from sims.interfaces.timing import Extent, cpu_time_of
from sims.peers.usage import memory_mib
from sims.processes.cluster import WorkerFailed

PRELUDE = """
import asyncio, os, sys, time
key, seed = sys.argv[1:]
def report(address):
    print(address, time.process_time(), flush=True)
"""
MEMBER = f"""
import gossipgroups
async def main():
    url = "gossip:///{CLUSTER}?bind=127.0.0.1:0"
    async with gossipgroups.get_coordinator(url, seeds=seed or ()) as coordinator:
        await coordinator.join_group("all", create=True)
        report(coordinator.node.address)
        await coordinator.wait_stopped()
asyncio.run(main())
"""
KINSHIP = """
import kinship
async def main():
    config = kinship.Config.lan(name=str(os.getpid()), bind="127.0.0.1:0", keys=[key])
    async with kinship.Cluster(config) as node:
        if seed:
            await node.join([seed])
        report(node.local.addr)
        await asyncio.Event().wait()
asyncio.run(main())
"""
FLOOR = """
import hashlib, msgpack, select, socket
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
PING, ACK = 0, 1
def cipher(salt):
    return ChaCha20Poly1305(hashlib.blake2b(salt, key=key.encode(), digest_size=32).digest())
def send(kind, address):
    salt = os.urandom(16)
    sock.sendto(salt + cipher(salt).encrypt(bytes(12), msgpack.packb([kind, 1, 2]), salt), address)
sock, poller, due = socket.socket(type=socket.SOCK_DGRAM), select.epoll(), time.monotonic() + 1
sock.bind(("127.0.0.1", 0))
poller.register(sock, select.EPOLLIN)
report(sock.getsockname()[1])
while True:
    if poller.poll(max(0, due - time.monotonic())):
        data, source = sock.recvfrom(2048)
        if msgpack.unpackb(cipher(data[:16]).decrypt(bytes(12), data[16:], data[:16]))[0] == PING:
            send(ACK, source)
    else:
        due += 1
        if seed:
            send(PING, ("127.0.0.1", int(seed)))
"""
"""SWIM's three wake-ups a second, with our cipher and encoding but no protocol. It pings its predecessor."""
PROGRAMS = {"gossipgroups": MEMBER, "the floor": FLOOR, "kinship": KINSHIP}


class Processes:
    """The processes of one program. Each joins through the one before it."""

    def __init__(self, stack: ExitStack, program: str) -> None:
        self.pids: list[int] = []
        self.start_seconds: list[float] = []
        self._stack = stack
        self._command = [sys.executable, "-c", PRELUDE + program, generate_key()]
        self._seed = ""

    def add(self) -> None:
        process = subprocess.Popen([*self._command, self._seed], stdout=subprocess.PIPE, text=True)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        assert process.stdout is not None
        if not (line := process.stdout.readline()):
            raise WorkerFailed(f"a process exited with status {process.wait()} before it had joined")
        self._seed, seconds = line.split()
        self.pids.append(process.pid)
        self.start_seconds.append(float(seconds))

    def read_cpu_seconds(self) -> list[float]:
        return [cpu_time_of([pid]) for pid in self.pids]

    def read_memory(self, kind: str) -> list[float]:
        return [memory_mib(pid, kind) * 2**20 for pid in self.pids]


def _compare(what: str, measure: str, samples: dict[str, list[float]]) -> Iterator[Row]:
    for name in ("gossipgroups", "the floor"):
        yield Row(f"{what}, {name}", measure, samples[name], "kinship", samples["kinship"])


def _observe_idle(clusters: dict[str, Processes], seconds: float) -> dict[str, list[float]]:
    before = {name: cluster.read_cpu_seconds() for name, cluster in clusters.items()}
    time.sleep(seconds)
    return {
        name: [
            (later - earlier) / seconds
            for earlier, later in zip(before[name], cluster.read_cpu_seconds(), strict=True)
        ]
        for name, cluster in clusters.items()
    }


def measure(extent: Extent) -> Iterator[Row]:
    """A sample is that of one process. The three clusters run at the same time."""
    with ExitStack() as stack:
        clusters = {name: Processes(stack, program) for name, program in PROGRAMS.items()}
        for cluster in [*clusters.values()] * extent.choose(2, 16, 50):
            cluster.add()
        time.sleep(DRAIN * extent.choose(1, 4, 4))
        yield from _compare("a start", CPU, {name: each.start_seconds for name, each in clusters.items()})
        yield from _compare("an idle second", CPU, _observe_idle(clusters, extent.choose(2, 30, 30)))
        for kind in ("Rss", "Pss"):
            memory = {name: cluster.read_memory(kind) for name, cluster in clusters.items()}
            yield from _compare(kind.upper(), BYTES, memory)
