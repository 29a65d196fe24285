"""The faults. Each is a function that injects it, and returns when it has healed."""

import signal
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random

import trio

from sims.nemesis.cluster import Cluster, Slot, Worker
from sims.nemesis.settings import LONG_CUT
from sims.processes.namespaces import address_of

AMPLE_DEADLINE = 40
"""Seconds in which any drain ends if nothing else is wrong."""


@dataclass(frozen=True)
class Injection:
    """One use of a fault, with the steps that several faults share."""

    cluster: Cluster
    slot: Slot
    number: int
    random: Random

    @property
    def others(self) -> list[Slot]:
        return [slot for slot in self.cluster.slots if slot is not self.slot]

    def describe(self, text: str) -> None:
        """Record what the fault affects, if the slot's name does not say enough."""
        self.cluster.journal.write("detail", number=self.number, text=text)

    async def last(self) -> None:
        """Wait for a random length of time."""
        await trio.sleep(
            self.random.choice(self.cluster.settings.fault_lengths) * self.random.uniform(0.8, 1.2)
        )

    async def restart(self) -> None:
        """Start the slot's next worker, usually at once."""
        if self.random.random() < 1 / 3:
            await self.last()
        await self.cluster.start(self.slot)

    async def drain(self, worker: Worker) -> None:
        deadlines = [AMPLE_DEADLINE] if self.cluster.settings.is_graceful else [1, 6, 12]
        await self.cluster.drain(worker, self.random.choice([0, 2, 5]), self.random.choice(deadlines))

    async def filter(self, rules: dict[Slot, str], hook: str = "input", *, is_long: bool = False) -> None:
        """Apply a rule of nftables to each of some hosts for a while."""
        table, by_host = f"table ip fault{self.number}", {slot.host: rule for slot, rule in rules.items()}
        for host, rule in by_host.items():
            chain = f"chain faults {{ type filter hook {hook} priority 0; {rule}; }}"
            await self.cluster.network.run(host, "nft", f"{table} {{ {chain}; }}")
        if is_long:
            await trio.sleep(LONG_CUT)
        else:
            await self.last()
        for host in by_host:
            await self.cluster.network.run(host, "nft", f"delete {table}")

    def split(self) -> tuple[list[Slot], list[Slot]]:
        """Return two random sides, the smaller one first."""
        slots = self.random.sample(self.cluster.slots, len(self.cluster.slots))
        size = min(self.random.randint(2, 3), len(slots) // 2)
        return slots[:size], slots[size:]

    async def cut(
        self, sides: Sequence[list[Slot]], *, is_mutual: bool = True, verdict: str = "drop"
    ) -> None:
        """Block the packets between two sides for a while, in both directions or a random one."""
        one, other = self.random.sample(sides, 2)
        self.describe(f"{_names(one)} {'to and from' if is_mutual else 'to'} {_names(other)}")
        rules: dict[Slot, str] = {}
        for senders, receivers in [(one, other), (other, one)] if is_mutual else [(one, other)]:
            addresses = ", ".join(address_of(slot.host) for slot in senders)
            rules |= dict.fromkeys(receivers, f"ip saddr {{ {addresses} }} {verdict}")
        await self.filter(rules, is_long=self.random.random() < self.cluster.settings.long_cuts)


def _names(slots: list[Slot]) -> str:
    return " ".join(sorted(slot.name for slot in slots))


async def kill(fault: Injection) -> None:
    await fault.cluster.kill(fault.slot.worker)
    await fault.restart()


async def terminate(fault: Injection) -> None:
    await fault.cluster.terminate(fault.slot.worker)
    await fault.restart()


async def drain(fault: Injection) -> None:
    await fault.drain(fault.slot.worker)
    await fault.restart()


async def surge(fault: Injection) -> None:
    """A worker drains while its replacement starts on a new host, as in a rolling deployment."""
    old = fault.slot.worker
    await fault.cluster.change_host(fault.slot)
    await fault.cluster.start(fault.slot)
    await fault.drain(old)


async def slow_load(fault: Injection) -> None:
    """A worker restarts, and its loads hang for a while."""
    slow_file = Path(fault.slot.worker.role.slow_file)
    slow_file.touch()
    await terminate(fault)
    await fault.last()
    await fault.last()  # a new caller gets no shards during its probation
    slow_file.unlink()


async def replace(fault: Injection, *, keeps_name: bool = False) -> None:
    """A machine is lost in silence, and another takes its place."""
    await fault.cluster.network.set_link(fault.slot.host, up=False)
    await fault.cluster.kill(fault.slot.worker)
    await fault.cluster.change_host(fault.slot, keeps_name=keeps_name)
    await fault.restart()


async def reschedule(fault: Injection) -> None:
    """The replacement has the same member id, and must take it from a node that still seems alive."""
    await replace(fault, keeps_name=True)


async def pause(fault: Injection) -> None:
    fault.cluster.send(fault.slot.worker, signal.SIGSTOP)
    await fault.last()
    fault.cluster.send(fault.slot.worker, signal.SIGCONT)


async def freeze(fault: Injection) -> None:
    """A whole machine is suspended, so its kernel is silent too."""
    fault.cluster.send(fault.slot.worker, signal.SIGSTOP)
    await fault.filter({fault.slot: "drop"})
    fault.cluster.send(fault.slot.worker, signal.SIGCONT)


async def clock(fault: Injection) -> None:
    offset = fault.random.choice([-86400, -3600, -20, -2, 2, 20, 3600])
    fault.describe(f"{fault.slot.name} by {offset:+d} s")
    fault.cluster.set_clock(fault.slot, offset)
    await fault.last()
    fault.cluster.set_clock(fault.slot, 0)


async def partition(fault: Injection) -> None:
    await fault.cut(fault.split())


async def isolate(fault: Injection) -> None:
    await fault.cut(([fault.slot], fault.others))


async def one_way(fault: Injection) -> None:
    await fault.cut(fault.random.choice([fault.split(), ([fault.slot], fault.others)]), is_mutual=False)


async def bridge(fault: Injection) -> None:
    """A partition in which one host still reaches both sides."""
    smaller, larger = fault.split()
    await fault.cut((smaller, larger[1:]))


async def reject(fault: Injection) -> None:
    """A firewall answers with port-unreachable errors."""
    await fault.cut(fault.split(), is_mutual=fault.random.random() < 0.5, verdict="reject")


async def loss(fault: Injection) -> None:
    percent, hook = fault.random.choice([10, 30, 60]), fault.random.choice(["input", "output"])
    slots = fault.random.choice([[fault.slot], fault.cluster.slots])
    fault.describe(f"{percent} % of the {hook} of {_names(slots)}")
    await fault.filter(dict.fromkeys(slots, f"numgen random mod 100 < {percent} drop"), hook)


async def throttle(fault: Injection) -> None:
    """A slow uplink with a long queue delivers old datagrams."""
    host, command = fault.slot.host, "tc qdisc replace dev eth0 root tbf latency 4s"
    await fault.cluster.network.run(host, *command.split(), "rate", "40kbit", "burst", "2000")
    await fault.last()
    # Deleting the queue would drop its datagrams.
    await fault.cluster.network.run(host, *command.split(), "rate", "1gbit", "burst", "100000")


async def unplug(fault: Injection) -> None:
    """A host's interface is down, so sending fails."""
    host = fault.slot.host
    await fault.cluster.network.run(host, "ip", "link", "set", "eth0", "down")
    await fault.last()
    await fault.cluster.network.run(host, "ip", "link", "set", "eth0", "up")


Fault = Callable[[Injection], Awaitable[None]]
PROCESS_FAULTS: list[Fault] = [
    kill,
    terminate,
    drain,
    surge,
    slow_load,
    replace,
    reschedule,
    pause,
    freeze,
    clock,
]
LOSSES: list[Fault] = [replace, reschedule]
"""The faults after which a host never answers again."""
NETWORK_FAULTS: list[Fault] = [partition, isolate, one_way, bridge, reject, loss, throttle, unplug]
FAULTS = {fault.__name__: fault for fault in PROCESS_FAULTS + NETWORK_FAULTS}


def resources(fault: Fault, slot: Slot) -> set[object]:
    """Return what a fault needs for itself. Faults overlap unless they need the same thing."""
    if fault is surge:
        return {slot, surge}  # `Majority.of` allows for one extra process
    return {slot} if fault in PROCESS_FAULTS else {(slot, fault)}
