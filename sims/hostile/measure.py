"""Runs the attacks in sequence against a cluster under churn.

A baseline is measured first without attacks. The results describe each violated limit, and list attacks that
cannot run on this machine as skipped.
"""

import os
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import trio

from gossipgroups import Key, KeyFile, KeyRing
from gossipgroups.config import DATAGRAM_BYTES
from sims.hostile import assaults, figures
from sims.hostile.churn import FLOODED, Churn
from sims.hostile.figures import AttackResult, Figure, Rounds, Skipped
from sims.hostile.options import Options
from sims.hostile.relay import free_addresses, relaying
from sims.hostile.replays import replay
from sims.hostile.scene import Scene
from sims.processes.group import NAMES, group_of
from sims.processes.namespaces import open_network, unavailable_reason

SIDES = (len(NAMES), 2)
"""Hosts on each bridge: the cluster on one, the attacker and the spoofed bystander on the other."""
BASELINE_KILLS = 5
MAX_GROWTH_KIB = 2048
"""Allowed memory growth per process in KiB, which covers the interpreter's one-off allocations."""

Measure = Callable[[Scene, Churn, float], Awaitable[AttackResult]]


async def _full(scene: Scene, churn: Churn, seconds: float) -> AttackResult:
    return await assaults.assault(
        scene, churn, assaults.flood_attack(scene, DATAGRAM_BYTES), seconds, flood=True
    )


async def _tiny(scene: Scene, churn: Churn, seconds: float) -> AttackResult:
    return await assaults.assault(
        scene, churn, assaults.flood_attack(scene, assaults.TINY), seconds, flood=True
    )


async def _malformed(scene: Scene, churn: Churn, seconds: float) -> AttackResult:
    return await assaults.assault(scene, churn, assaults.malformed_attack(scene), seconds)


async def _repairs(scene: Scene, churn: Churn, seconds: float) -> AttackResult:
    return await assaults.assault(scene, churn, await assaults.repair_attack(scene), seconds)


async def _questions(scene: Scene, churn: Churn, seconds: float) -> AttackResult:
    return await assaults.assault(scene, churn, await assaults.amplification_attack(scene), seconds)


async def _connections(scene: Scene, churn: Churn, seconds: float) -> AttackResult:
    return await assaults.assault(scene, churn, await assaults.connection_attack(scene), seconds)


async def _forged(scene: Scene, churn: Churn, seconds: float) -> AttackResult:
    return await assaults.assault(scene, churn, await assaults.spoofing_attack(scene), seconds)


ATTACKS: dict[str, Measure] = {
    "flood, full size": _full,
    "flood, tiny": _tiny,
    "misshapen": _malformed,
    "repairs of a stranger": _repairs,
    "questions": _questions,
    "forged source": _forged,
    "connections": _connections,
    "replays": replay,
}
NEED_NETWORK = {"forged source"}


async def measure_hostile(
    options: Options,
    doing: Callable[[str], None],
    *,
    keyed: bool,
    names: Sequence[str] = tuple(ATTACKS),
    prefix: Sequence[str] = (),
) -> dict[str, Figure]:
    """Run the named attacks against one cluster, prepending `prefix` to each worker's command line."""
    label = "with keys" if keyed else "without keys"
    result: dict[str, Figure] = {}
    async with open_scene(options, keyed=keyed, prefix=prefix) as scene:
        baseline, churn = Churn(scene), Churn(scene)
        doing(f"{label}: before")
        await baseline.sample_memory()
        for victim in scene.rng.choices([name for name in NAMES if name != FLOODED], k=BASELINE_KILLS):
            async with baseline.running(victim) as back:
                await back.wait()
                await trio.sleep(options.seconds / len(names) / BASELINE_KILLS)
        await baseline.sample_memory()
        result[f"{label}: before"] = _churn_result(scene, baseline, [])
        await churn.sample_memory()
        disagreed = []
        for name in names:
            doing(f"{label}: {name}")
            if name in NEED_NETWORK and scene.network is None:
                result[f"{label}: {name}"] = Skipped(
                    unavailable_reason() or "spoofing requires network namespaces"
                )
                continue
            result[f"{label}: {name}"] = await ATTACKS[name](scene, churn, options.seconds / len(names))
            await churn.sample_memory()
            if not await churn.agree():
                disagreed.append(f"views differ after: {name}")
        result[f"{label}: meanwhile"] = _churn_result(scene, churn, disagreed, baseline)
    return result


@asynccontextmanager
async def open_scene(options: Options, *, keyed: bool, prefix: Sequence[str] = ()) -> AsyncIterator[Scene]:
    """Start the cluster and attackers, in an isolated network if namespaces are available."""
    async with AsyncExitStack() as stack:
        key, path = None, None
        if keyed:
            key = Key.generate(os.urandom)
            path = Path(stack.enter_context(tempfile.TemporaryDirectory()), "cluster.keys")
            KeyFile(path).write(KeyRing([key]))
        relay = None
        if unavailable_reason() is None:
            network = await stack.enter_async_context(open_network(SIDES))
            binds, seeds = network.endpoints[: len(NAMES)], network.endpoints[:1]
            prefixes = [[*enter, *prefix] for enter in network.prefixes[: len(NAMES)]]
        else:
            network, prefixes = None, [[*prefix]]
            binds = [str(address) for address in free_addresses(len(NAMES))]
            # Both seeds reach the first node: directly for a fast join, and via the relay for recording.
            relay = await stack.enter_async_context(relaying(binds[0]))
            seeds = [binds[0], str(relay.address)]
        keys = dict.fromkeys(NAMES, "plain" if path is None else str(path))
        cluster = await stack.enter_async_context(
            group_of(options.preset, options.limit, NAMES, prefixes, binds, seeds, keys)
        )
        scene = Scene(options, cluster, network, key, path, binds, prefixes, relay)
        stack.callback(scene.close)
        yield scene


def _churn_result(
    scene: Scene, churn: Churn, broken: list[str], baseline: Churn | None = None
) -> figures.Churn:
    ledger, bound = scene.cluster.ledger, scene.options.bound
    missed = churn.join.missed + churn.leave.missed + churn.kill.missed
    suspicions, failures = (ledger.false_accusations(kind) for kind in ("node suspected", "node failed"))
    if missed:
        broken.append(f"{missed} callbacks missed")
    if ledger.unexpected:
        first = ledger.unexpected[0]
        broken.append(
            f"{len(ledger.unexpected)} unexpected callbacks: {first.observer} reported that {first.subject} "
            f"{first.kind}"
        )
    if suspicions or failures:
        broken.append("healthy nodes were suspected or declared dead")
    growth = max(churn.growth.values(), default=None)
    if baseline is not None:
        for label, rounds in (("join", churn.join), ("leave", churn.leave)):
            if _exceeds(rounds, bound):
                broken.append(f"a {label} took {rounds.max:.2f} s, exceeding {bound:g} s")
        late = (
            None
            if churn.kill.p50 is None or baseline.kill.p50 is None
            else churn.kill.p50 - baseline.kill.p50
        )
        if late is not None and late > bound:
            broken.append(f"kill detection slowed by {late:.2f} s, exceeding {bound:g} s")
        if growth is not None and growth > MAX_GROWTH_KIB:
            broken.append(f"a process grew by {growth} KiB, exceeding {MAX_GROWTH_KIB} KiB")
    ledger.unexpected.clear()
    ledger.accusations.clear()
    return figures.Churn(churn.join, churn.leave, churn.kill, suspicions, failures, growth, broken)


def _exceeds(rounds: Rounds, bound: float) -> bool:
    return rounds.max is not None and rounds.max > bound
