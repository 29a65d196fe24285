"""Attacks that need no recorded traffic: floods, malformed datagrams, repairs, amplification, spoofing.

An attack sends a burst on each tick, and two limits are checked. No address may receive more bytes than were
sent from it, or any bytes if the cluster is encrypted. Each node must reject every attack datagram, except
during floods, when the kernel may drop some.
"""

import os
import time
from collections import Counter
from collections.abc import Callable

import trio

from gossipgroups.protocol.ids import NODE_ID_BYTES, WILDCARD_ID, Address, NodeId
from gossipgroups.protocol.wire.messages import COOKIE_BYTES
from sims.hostile.churn import FLOODED, Churn
from sims.hostile.figures import AttackResult
from sims.hostile.packets import flood_of
from sims.hostile.scene import REPLY_TIMEOUT, Refused, Scene, Source
from sims.processes.cluster import WORKER_TIMEOUT
from sims.processes.group import NAMES

BURST_INTERVAL = 0.02
"""Seconds between bursts."""
DISTINCT_DATAGRAMS = 512
"""Number of distinct flood datagrams, which are sent repeatedly."""
TINY = 24
TCP_PAYLOADS = (b"", b"GET / HTTP/1.1\r\n\r\n", None)
"""Payloads for the attacker's TCP connections; `None` closes the connection immediately."""
SOURCES = 4
"""Number of source addresses that the attacker uses."""

Attack = Callable[[], None]
"""Sends one burst."""


async def assault(
    scene: Scene, churn: Churn, attack: Attack, seconds: float, *, flood: bool = False
) -> AttackResult:
    """Run an attack while members join and leave, killing one process in the second half."""
    victim = scene.rng.choice([name for name in NAMES if name != FLOODED])
    broken: list[str] = []
    refused: Counter[str] = Counter()
    for killed in (None, victim):
        scene.sent.clear()
        before = await scene.refused()
        async with churn.running(killed) as back:
            until = time.monotonic() + seconds / 2
            while time.monotonic() < until or not back.is_set():
                attack()
                await trio.sleep(BURST_INTERVAL)
        await trio.sleep(REPLY_TIMEOUT)
        after = await scene.refused()
        if killed is not None:
            before[killed] = Counter()
        rejected = {name: after[name] - before[name] for name in NAMES}
        refused += sum(rejected.values(), Counter())
        if not flood:
            broken += [
                f"{name} was sent {scene.sent[name]} datagrams but rejected {scene.sent[name] - missing}"
                for name, missing in unrefused(scene, rejected, killed).items()
            ]
    return tally(scene, list(scene.sources), refused, broken)


def unrefused(scene: Scene, refused: Refused, killed: str | None) -> Counter[str]:
    """Count the datagrams that each node did not reject, skipping a killed node, whose counters reset."""
    return Counter(
        {
            name: scene.sent[name] - refused[name].total()
            for name in NAMES
            if name != killed and refused[name].total() < scene.sent[name]
        }
    )


def tally(
    scene: Scene, sources: list[Source], refused: Counter[str], broken: list[str], *, answers: bool = False
) -> AttackResult:
    """Close the sources and return their traffic totals.

    With `answers`, even an encrypted cluster may reply, with at most as many bytes as it was sent.
    """
    for source in sources:
        source.collect()
        allowed = source.sent_bytes if scene.key is None or answers else 0
        if source.returned_bytes > allowed:
            broken.append(f"{source.address} sent {source.sent_bytes} bytes and got {source.returned_bytes}")
        source.close()
        scene.sources.remove(source)
    return AttackResult(
        sent=sum(source.sent for source in sources),
        sent_bytes=sum(source.sent_bytes for source in sources),
        returned=sum(source.returned for source in sources),
        returned_bytes=sum(source.returned_bytes for source in sources),
        refused=dict(refused),
        broken=broken,
    )


def flood_attack(scene: Scene, size: int) -> Attack:
    """Return an attack that floods one node with fixed-size garbage."""
    source = scene.attacker()
    datagrams = [flood_of(size, scene.key, scene.rng) for _ in range(DISTINCT_DATAGRAMS)]
    count = max(1, int(scene.options.rate * BURST_INTERVAL))
    started_at, sent = time.monotonic(), 0

    def burst() -> None:
        nonlocal sent
        due = min(int((time.monotonic() - started_at) / BURST_INTERVAL) * count, sent + 4 * count)
        while sent < due:
            scene.send(source, datagrams[sent % DISTINCT_DATAGRAMS], FLOODED)
            sent += 1
        source.collect()

    return burst


def malformed_attack(scene: Scene) -> Attack:
    """Return an attack that sends truncated, oversized or wrong-version datagrams to every node."""
    source, builder = scene.attacker(), scene.builder()

    def burst() -> None:
        for name in NAMES:
            scene.send(source, builder.malformed(NodeId(os.urandom(NODE_ID_BYTES))), name)
        source.collect()

    return burst


async def repair_attack(scene: Scene) -> Attack:
    """Return an attack that sends occasional repair requests from unvalidated addresses."""
    source = scene.attacker()
    ids = await scene.ids(source)
    builders = [scene.builder() for _ in range(SOURCES)]

    def burst() -> None:
        name, builder = scene.rng.choice(NAMES), scene.rng.choice(builders)
        receiver = ids[name][0] if name in ids else WILDCARD_ID
        scene.send(source, builder.write(receiver, builder.repair()), name)
        source.collect()

    return burst


async def amplification_attack(scene: Scene) -> Attack:
    """Return an attack that tests for amplification, counting each source address separately."""
    return await _request_attack(scene, [scene.attacker() for _ in range(SOURCES)])


async def spoofing_attack(scene: Scene) -> Attack:
    """Return an amplification test that spoofs the address of a bystander."""
    return await _request_attack(scene, [scene.victim()])


async def connection_attack(scene: Scene) -> Attack:
    """Return an attack that opens TCP connections, which idle, send data or close immediately."""
    ports = {
        name: (await scene.cluster.request(name, "keys", within=WORKER_TIMEOUT))["listener"] for name in NAMES
    }
    caller = scene.caller()

    def burst() -> None:
        name = scene.rng.choice(NAMES)
        caller.call(Address(scene.address(name).host, ports[name]), scene.rng.choice(TCP_PAYLOADS))
        caller.collect()

    return burst


async def _request_attack(scene: Scene, sources: list[Source]) -> Attack:
    # These cookies were given to another address, so nodes must not accept them from here.
    other = scene.attacker()
    ids = await scene.ids(other)
    others = [node_id for node_id, _ in ids.values()]
    builders = [scene.builder() for _ in sources]

    def burst() -> None:
        for source, builder in zip(sources, builders, strict=True):
            name = scene.rng.choice(NAMES)
            node_id, cookie = ids.get(name, (WILDCARD_ID, bytes(COOKIE_BYTES)))
            anybody = scene.rng.random() < 0.5
            request = builder.request(source.address, others, cookie)
            datagram = builder.write(WILDCARD_ID if anybody else node_id, request)
            scene.send(source, datagram, name, answered=anybody and scene.key is None)
            source.collect()

    return burst
