"""Attacks that need no recorded traffic: floods, malformed datagrams, repairs, amplification, spoofing.

An attack sends a burst on each tick, and two limits are checked. No address may receive more bytes than were
sent from it, or any bytes if the cluster is encrypted. Each node must reject every attack datagram, except
during floods, when the kernel may drop some.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable

import trio

from gossipgroups.protocol.ids import ANYBODY, NODE_ID_BYTES, Address, NodeId
from gossipgroups.protocol.wire.messages import COOKIE_BYTES
from sims.loopback.cluster import BOOT
from sims.loopback.figures import Assault
from sims.loopback.group import NAMES
from sims.loopback.hostile.churn import FLOODED, Life
from sims.loopback.hostile.packets import flood_of
from sims.loopback.hostile.scene import PATIENCE, Refused, Scene, Source

BEAT = 0.02
"""Seconds between bursts."""
DIFFERENT = 512
"""Number of distinct flood datagrams, which are sent repeatedly."""
TINY = 24
MANNERS = (b"", b"GET / HTTP/1.1\r\n\r\n", None)
"""Payloads for the attacker's TCP connections; `None` closes the connection immediately."""
SOURCES = 4
"""Number of source addresses that the attacker uses."""

Attack = Callable[[], None]
"""Sends one burst."""


async def assault(
    scene: Scene, life: Life, attack: Attack, seconds: float, *, flood: bool = False
) -> Assault:
    """Run an attack while members join and leave, killing one process in the second half."""
    victim = scene.chance.choice([name for name in NAMES if name != FLOODED])
    broken: list[str] = []
    refused: Counter[str] = Counter()
    for killed in (None, victim):
        scene.sent.clear()
        before = await scene.refused()
        async with life.going_on(killed) as back:
            until = time.monotonic() + seconds / 2
            while time.monotonic() < until or not back.is_set():
                attack()
                await trio.sleep(BEAT)
        await trio.sleep(PATIENCE)
        after = await scene.refused()
        if killed is not None:
            before[killed] = Counter()
        each = {name: after[name] - before[name] for name in NAMES}
        refused += sum(each.values(), Counter())
        if not flood:
            broken += [
                f"{name} was sent {scene.sent[name]} datagrams but rejected {scene.sent[name] - missing}"
                for name, missing in unrefused(scene, each, killed).items()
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
) -> Assault:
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
    return Assault(
        sent=sum(source.sent for source in sources),
        sent_bytes=sum(source.sent_bytes for source in sources),
        returned=sum(source.returned for source in sources),
        returned_bytes=sum(source.returned_bytes for source in sources),
        refused=dict(refused),
        broken=broken,
    )


def flooding(scene: Scene, size: int) -> Attack:
    """Return an attack that floods one node with fixed-size garbage."""
    source = scene.stranger()
    datagrams = [flood_of(size, scene.key, scene.chance) for _ in range(DIFFERENT)]
    count = max(1, int(scene.options.rate * BEAT))
    begun, sent = time.monotonic(), 0

    def beat() -> None:
        nonlocal sent
        due = min(int((time.monotonic() - begun) / BEAT) * count, sent + 4 * count)
        while sent < due:
            scene.send(source, datagrams[sent % DIFFERENT], FLOODED)
            sent += 1
        source.collect()

    return beat


def misshaping(scene: Scene) -> Attack:
    """Return an attack that sends truncated, oversized or wrong-version datagrams to every node."""
    source, pen = scene.stranger(), scene.pen()

    def beat() -> None:
        for name in NAMES:
            scene.send(source, pen.misshapen(NodeId(os.urandom(NODE_ID_BYTES))), name)
        source.collect()

    return beat


async def repairing(scene: Scene) -> Attack:
    """Return an attack that sends occasional repair requests from unvalidated addresses."""
    source = scene.stranger()
    ids = await scene.ids(source)
    pens = [scene.pen() for _ in range(SOURCES)]

    def beat() -> None:
        name, pen = scene.chance.choice(NAMES), scene.chance.choice(pens)
        receiver = ids[name][0] if name in ids else ANYBODY
        scene.send(source, pen.write(receiver, pen.repair()), name)
        source.collect()

    return beat


async def asking(scene: Scene) -> Attack:
    """Return an attack that tests for amplification, counting each source address separately."""
    return await _asking(scene, [scene.stranger() for _ in range(SOURCES)])


async def forging(scene: Scene) -> Attack:
    """Return an amplification test that spoofs the address of a bystander."""
    return await _asking(scene, [scene.victim()])


async def connecting(scene: Scene) -> Attack:
    """Return an attack that opens TCP connections, which idle, send data or close immediately."""
    ports = {name: (await scene.cluster.ask(name, "keys", within=BOOT))["listener"] for name in NAMES}
    caller = scene.caller()

    def beat() -> None:
        name = scene.chance.choice(NAMES)
        caller.call(Address(scene.address(name).host, ports[name]), scene.chance.choice(MANNERS))
        caller.collect()

    return beat


async def _asking(scene: Scene, sources: list[Source]) -> Attack:
    # These cookies were given to another address, so nodes must not accept them from here.
    other = scene.stranger()
    ids = await scene.ids(other)
    others = [node_id for node_id, _ in ids.values()]
    pens = [scene.pen() for _ in sources]

    def beat() -> None:
        for source, pen in zip(sources, pens, strict=True):
            name = scene.chance.choice(NAMES)
            node_id, cookie = ids.get(name, (ANYBODY, bytes(COOKIE_BYTES)))
            anybody = scene.chance.random() < 0.5
            question = pen.question(source.address, others, cookie)
            datagram = pen.write(ANYBODY if anybody else node_id, question)
            scene.send(source, datagram, name, answered=anybody and scene.key is None)
            source.collect()

    return beat
