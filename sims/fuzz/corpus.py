"""Records a corpus of real payloads in the simulator: `python -m sims.fuzz.corpus`.

`makers.damaged` mutates them. The seed is fixed, so the corpus changes only when the protocol does.
"""

from collections import Counter
from collections.abc import Sequence
from functools import lru_cache
from pathlib import Path

import click

from gossipgroups.protocol.groups.rules import Create, Delete, Join, Leave, Update
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.messaging.call import GroupAsk
from gossipgroups.protocol.wire.codec import pack_payload, pack_section
from gossipgroups.protocol.wire.messages import ANSWERED
from gossipgroups.testing.medium import Line
from sims.engine.process import Process
from sims.engine.simulation import Simulation, Watcher, address_of

CORPUS_PATH = Path(__file__).parents[2] / "tests" / "corpus" / "payloads.txt"
SAMPLES_PER_SHAPE = 6
"""Payloads to keep for each combination of section types."""
NODES = 7
GROUPS_PER_SIDE = 24
"""Groups that each side of the partition creates."""


class Recorder(Watcher):
    """Keeps a few payloads for each combination of sections."""

    def __init__(self) -> None:
        self.payloads: dict[bytes, str] = {}
        self._counts: Counter[str] = Counter()

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        message = process.node.read(datagram)
        kinds = " ".join(type(section).__name__ for section in message.sections)
        if self._counts[kinds] < SAMPLES_PER_SHAPE:
            self._counts[kinds] += 1
            payload = pack_payload([pack_section(section) for section in message.sections])
            self.payloads[payload] = kinds


def record() -> dict[bytes, str]:
    """Run a small cluster through various faults, and return its payloads with their section names."""
    recorder = Recorder()
    simulation = Simulation(11, line=Line(loss=0.05, duplication=0.02), watchers=[recorder])
    processes: list[Process] = []
    for slot in range(NODES):
        seeds = [address_of(0)] if slot else []
        processes.append(simulation.start(address_of(slot), f"host-{slot}", seeds=seeds))
        simulation.advance(0.5)
    for slot, process in enumerate(processes):
        simulation.submit(process, Create(f"group-{slot % 3}"))
        simulation.submit(process, Join(f"group-{slot % 3}", f"member-{slot}", bytes((slot,)), create=True))
    simulation.advance(3.0)
    simulation.submit(processes[1], Update("group-1", "member-1", b"\xa5hello"))
    simulation.medium.partition([process.host for process in processes[:3]])
    simulation.submit(processes[2], Leave("group-2", "member-2"))
    simulation.advance(20.0)
    # Only a bucket that has registers on both sides makes the repair exchange hashes, and then a `Want`.
    for number in range(GROUPS_PER_SIDE):
        simulation.submit(processes[0], Create(f"a{number}"))
        simulation.submit(processes[-1], Create(f"b{number}"))
    simulation.advance(10.0)
    simulation.medium.mend()
    simulation.advance(10.0)
    simulation.crash(processes[5])
    simulation.crash(processes[6], silent=True)
    simulation.submit(processes[0], Create("short"))
    simulation.advance(1.0)
    simulation.submit(processes[0], Delete("short"))
    simulation.start(address_of(5), "host-5", seeds=[address_of(1)])
    simulation.advance(20.0)
    simulation.pause(processes[3], busy=True)
    simulation.advance(5.0)
    simulation.resume(processes[3])
    simulation.stop(processes[4])
    simulation.advance(5.0)
    mutual_seeds = [address_of(NODES), address_of(NODES + 1)]
    for address in mutual_seeds:
        simulation.start(address, seeds=mutual_seeds)
    simulation.advance(1.0)
    simulation.ask(
        processes[0], GroupAsk("group-0", "load", b"\xc0", processes[0].clock.read(simulation.now) + 5)
    )
    simulation.advance(1.0)
    for request in processes[3].node.messenger.take_incoming():
        simulation.reply(processes[3], request, ANSWERED, b"\xa5hello")
    simulation.advance(1.0)
    # A node with jobs asks its peers for the nodes that are absent.
    for process in (processes[0], processes[3]):
        process.node.set_job_groups(frozenset({"group-0"}), process.clock.read(simulation.now))
    simulation.advance(3.0)
    return recorder.payloads


@lru_cache(maxsize=1)
def payloads() -> tuple[bytes, ...]:
    """Load the recorded payloads."""
    lines = CORPUS_PATH.read_text("ascii").splitlines()
    return tuple(bytes.fromhex(line.partition("#")[0]) for line in lines if not line.startswith("#"))


def file_content() -> str:
    """Return the text of the corpus file for the current protocol."""
    lines = [f"{payload.hex()}  # {kinds}\n" for payload, kinds in record().items()]
    return "# Payloads of real traffic: python -m tests.samples\n" + "".join(lines)


@click.command(help="Regenerate the corpus.")
def main() -> None:
    """Write the corpus file."""
    CORPUS_PATH.write_text(file_content(), "ascii")
    click.echo(f"{len(payloads())} payloads in {CORPUS_PATH}")


if __name__ == "__main__":
    main()
