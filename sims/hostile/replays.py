"""Replays recorded datagrams, immediately and after a delay, to their receivers and to other nodes.

A node must not accept a datagram twice or reply to a replay with anything but a cookie. It may accept the
replay of a datagram that it originally rejected, because the original had no effect.
"""

import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import replace

import trio

from gossipgroups.config import PRESETS
from gossipgroups.protocol.ids import WILDCARD_ID
from gossipgroups.protocol.keys import KeyRing
from gossipgroups.protocol.receiving.filter import UNPROVED
from gossipgroups.protocol.wire.codec import unpack_payload
from gossipgroups.protocol.wire.messages import Cookie
from gossipgroups.protocol.wire.seal import make_seal
from sims.hostile.assaults import BURST_INTERVAL, tally, unrefused
from sims.hostile.churn import FLOODED, Churn
from sims.hostile.figures import AttackResult
from sims.hostile.recorder import Recorder, header_of, recording
from sims.hostile.scene import REPLY_TIMEOUT, Scene, Source
from sims.hostile.wire import Recorded
from sims.processes.cluster import WorkerFailed
from sims.processes.group import NAMES

REPLAYS_PER_BURST = 3
"""Recorded datagrams replayed per burst, each in several ways."""
STEPS = 6
RESTART_PERIODS = 3.0
"""Probe periods after a restart during which a node may reject datagrams meant for its predecessor."""


class Replayer:
    """Replays each datagram to its sender, its receiver and a third node, with two source addresses."""

    def __init__(self, scene: Scene, recorder: Recorder) -> None:
        self._scene = scene
        self._recorder = recorder
        self._attacker = scene.attacker()
        self._forged: dict[str, Source] = {}
        self.answered = 0
        """Number of replays that may legitimately receive a cookie in reply."""

    def replay_fresh(self) -> None:
        """Replay the newly captured datagrams."""
        fresh, self._recorder.fresh = self._recorder.fresh, []
        for record in fresh:
            self._again(record)

    def replay_sample(self) -> None:
        """Replay a random sample of all captured datagrams."""
        for record in self._scene.rng.sample(
            self._recorder.records, min(REPLAYS_PER_BURST, len(self._recorder.records))
        ):
            self._again(record)

    def _again(self, recorded: Recorded) -> None:
        scene, recorder = self._scene, self._recorder
        header = header_of(recorded.datagram)
        sender, target = recorder.name(recorded.source), recorder.name(recorded.target)
        # A replayed discovery ping can make its sender write to one node at another's address. The intended
        # receiver has never seen that datagram, and would rightly accept it.
        others = [name for name in NAMES if recorder.ids.get(name) != header.receiver]
        third = scene.rng.choice([name for name in others if name not in (sender, target)])
        for name in {target, third, sender} & scene.cluster.worker_of.keys():
            # Nodes never reply to their own datagrams.
            answered = header.receiver == WILDCARD_ID and header.sender != recorder.ids.get(name)
            self.answered += answered
            scene.send(self._attacker, recorded.datagram, name, answered=answered)
            if scene.network is not None and name != sender:  # the kernel drops packets from its own address
                if sender not in self._forged:
                    self._forged[sender] = scene.forged(recorded.source)
                scene.send(self._forged[sender], recorded.datagram, name, answered=answered)
        self._attacker.collect()

    def unexpected_replies(self, unproved: int) -> list[str]:
        """Describe any unsolicited replies, and replies other than cookies."""
        self._attacker.collect()
        scene, broken = self._scene, []
        ring = None if scene.key is None else KeyRing([scene.key])
        seal = make_seal(scene.cluster.name, ring, os.urandom)
        sections = [
            section for reply in self._attacker.answers for section in unpack_payload(seal.open(reply)[1])
        ]
        others = sum(not isinstance(section, Cookie) for section in sections)
        if others:
            broken.append(f"replies contained {others} sections other than cookies")
        if len(self._attacker.answers) > self.answered + unproved:
            broken.append(f"{len(self._attacker.answers)} replies to {self.answered + unproved} requests")
        return broken


async def replay(scene: Scene, churn: Churn, seconds: float) -> AttackResult:
    """Record traffic and replay it: immediately, later, after a leave, after a rejoin and during a kill."""
    broken: list[str] = []
    refused: Counter[str] = Counter()
    genuine: Counter[str] = Counter()
    """Rejections per node outside replays, which occur until all peers know a restarted node."""
    taken: Counter[str] = Counter()
    """Accepted replays per node."""
    part = seconds / STEPS
    victim, leaver = scene.rng.sample([name for name in NAMES if name != FLOODED], 2)

    async def step(burst: Callable[[], None], killed: str | None = None, *, alive: bool = True) -> None:
        scene.sent.clear()
        before = await scene.refused()
        if alive:
            async with churn.running(killed) as back:
                await _send_bursts(burst, part, back)
        else:
            await _send_bursts(burst, part, None)
        await trio.sleep(REPLY_TIMEOUT)
        after = await scene.refused()
        if killed is not None:
            before[killed] = Counter()
        rejected = {name: after.get(name, Counter()) - before.get(name, Counter()) for name in NAMES}
        refused.update(sum(rejected.values(), Counter[str]()))
        taken.update(unrefused(scene, rejected, killed))

    async def quietly(work: Awaitable[object]) -> None:
        before = await scene.refused()
        await work
        await _settle(scene)
        for name, after in (await scene.refused()).items():
            genuine[name] += (after - before.get(name, Counter())).total()

    async with recording(scene) as recorder:
        replayer = Replayer(scene, recorder)
        # Restart a node while recording, so that the capture includes cookies and repairs.
        worker = await churn.close(leaver)
        await quietly(churn.open(leaver, worker))
        async with churn.running():
            await trio.sleep(part)
        if not recorder.records:
            raise WorkerFailed("no cluster traffic was captured")
        recorder.fresh.clear()
        await step(replayer.replay_fresh)
        await step(replayer.replay_sample)
        worker = await churn.close(leaver)
        await _settle(scene)
        await step(replayer.replay_sample, alive=False)
        await quietly(churn.open(leaver, worker))
        await step(replayer.replay_sample)
        await step(replayer.replay_sample, victim)
        broken += replayer.unexpected_replies(refused[UNPROVED])
    broken += [
        f"{name} accepted {count} replays but had rejected at most {genuine[name]} originals"
        for name, count in taken.items()
        if count > genuine[name]
    ]
    figure = tally(scene, list(scene.sources), refused, broken, answers=True)
    return replace(figure, late=taken.total())


async def _send_bursts(burst: Callable[[], None], seconds: float, back: trio.Event | None) -> None:
    until = time.monotonic() + seconds
    while time.monotonic() < until or (back is not None and not back.is_set()):
        burst()
        await trio.sleep(BURST_INTERVAL)


async def _settle(scene: Scene) -> None:
    await trio.sleep(RESTART_PERIODS * PRESETS[scene.options.preset]().probe_period)
