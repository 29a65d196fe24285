"""While all tasks wait, the network delivers without waking its task. Only the cost may change."""

import asyncio
import contextlib

import pytest
import trio

from gossipgroups import get_coordinator
from gossipgroups.testing import BadLines, Crash, Heal, Partition, Pause, Resume, Schedule, Start, Wait
from gossipgroups.testing.sockets import SimulatedUdp

HOSTS = ("server", "one", "two")
FAULTS = (
    *(BadLines(loss=0.1, latency=0.05), Wait(1), Pause("one"), Wait(0.5), Resume("one"), BadLines()),
    *(Partition({"two"}), Wait(1), Heal(), Crash("server"), Wait(0.3), Start("server"), Wait(1)),
)


class Steps(trio.abc.Instrument):
    """Records each step of a task other than the network's, and counts the network's."""

    def __init__(self):
        self.others, self.of_network = [], 0

    def before_task_step(self, task):
        if task.name.endswith("SimulatedUdp._run"):
            self.of_network += 1
        else:
            self.others.append((trio.current_time(), task.name.partition(" at 0x")[0]))


def download(steps, *, gossips):
    """Return the steps of the tasks, and each read of two clients that download every two seconds."""
    instrument, reads = Steps(), []

    async def reply(reader, writer):
        with contextlib.closing(writer):
            writer.write(bytes(200_000))

    async def program(host):
        trio.lowlevel.add_instrument(instrument)
        url = "gossip://server,one?bind=0.0.0.0:7946"
        async with get_coordinator(url, host) if gossips else contextlib.nullcontext():
            if host == "server":
                await asyncio.start_server(reply, "0.0.0.0", 80)
                await asyncio.Event().wait()
            while True:
                await asyncio.sleep(2)
                with contextlib.suppress(OSError):
                    reader, writer = await asyncio.open_connection("server", 80)
                    with contextlib.closing(writer):
                        while data := await reader.read(1 << 20):
                            reads.append((trio.current_time(), host, len(data)))

    Schedule(HOSTS, steps).play(program, backend="asyncio", sockets=True, within=1)
    return instrument, reads


@pytest.mark.long
@pytest.mark.parametrize("gossips", [False, True])
def test_times_and_the_order_of_tasks_are_unchanged_and_most_wake_ups_are_saved(gossips, monkeypatch):
    fast, fast_reads = download(FAULTS, gossips=gossips)
    monkeypatch.setattr(SimulatedUdp, "_work_ahead", lambda self: None)
    plain, plain_reads = download(FAULTS, gossips=gossips)
    assert fast_reads == plain_reads != []
    assert fast.others == plain.others
    assert fast.of_network < plain.of_network / 2
