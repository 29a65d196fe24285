"""Fault scenarios, each with five processes: a blocked application, a stopped process, a partition.

`measure_faults` also runs any requested floods, key rotations and attacks.
"""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Callable, Iterable, Sequence

import trio

from sims.loopback.figures import Blocked, Figure, Skipped, Split, Stopped
from sims.loopback.flood import measure_flood
from sims.loopback.group import GRACE, NAMES, changed, group_of
from sims.loopback.hostile.measure import measure_hostile
from sims.loopback.options import FAULT_PHASES, HOSTILE, ROTATION, Options
from sims.loopback.rotation import measure_rotation
from sims.processes.cluster import WORKER_TIMEOUT, Cluster
from sims.processes.ledger import Change, Record
from sims.processes.namespaces import Network, open_network, unavailable_reason
from sims.processes.progress import Progress

SIDES = (3, 2)


async def measure_faults(options: Options, progress: Progress) -> dict[str, Figure]:
    """Run the requested fault scenarios and return the results by name."""
    figures: dict[str, Figure] = {}
    if "blocked" in options.phases:
        progress.doing("application blocked")
        figures["blocked"] = await _blocked(options)
        progress.step()
    if "stopped" in options.phases:
        progress.doing("process stopped")
        figures["stopped"] = await _stopped(options)
        progress.step()
    if "split" in options.phases:
        for label, all_seeds in (("split, one seed", False), ("split, all seeds", True)):
            progress.doing(label)
            reason = unavailable_reason()
            figures[label] = Skipped(reason) if reason else await _split(options, all_seeds)
        progress.step()
    if "flood" in options.phases:
        progress.doing("flood")
        figures["flood"] = await measure_flood(options)
        progress.step()
    if ROTATION in options.phases:
        progress.doing("rotation")
        figures["rotation"] = await measure_rotation(options)
        progress.step()
    if HOSTILE in options.phases:
        for keyed in (False, True):
            figures |= await measure_hostile(options, progress.doing, keyed=keyed)
        progress.step()
    return figures


def fault_steps(options: Options) -> int:
    """Return the number of progress steps in `measure_faults`."""
    return len({*FAULT_PHASES, ROTATION, HOSTILE} & set(options.phases))


async def _blocked(options: Options) -> Blocked:
    async with group_of(options) as cluster:
        ledger = cluster.ledger
        victim, mover, *_ = random.sample(NAMES, len(NAMES))
        others = [name for name in NAMES if name != victim]
        ended: list[float] = []

        async def block() -> None:
            within = options.blocked + WORKER_TIMEOUT
            reply = await cluster.worker_of[victim].request("block", within=within, seconds=options.blocked)
            ended.append(reply["returned"])

        # The blocked application gets these callbacks too, once the block ends.
        own = [ledger.expect(kind, mover, [victim]) for kind in ("left", "joined")]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(block)
            await trio.sleep(options.blocked / 3)
            left, _ = await changed(cluster, "left", mover, others, "leave", options.limit)
            joined, since = await changed(cluster, "joined", mover, others, "join", options.limit)
        delivered = [await ledger.outcome(change, GRACE) for change in own]
        await trio.sleep(GRACE)
        suspicions, failures, leaves = (
            ledger.count(kind, victim) for kind in ("node suspected", "node failed", "failed")
        )
        return Blocked(
            seconds=options.blocked,
            suspicions=suspicions,
            failures=failures,
            leaves=leaves,
            change_meanwhile=_after(joined, since),
            told_after=_after(own[1], ended[0]),
            sound=not (suspicions or failures or leaves or ledger.unexpected)
            and all(delivered)
            and not (left.pending or joined.pending),
        )


async def _stopped(options: Options) -> Stopped:
    # This phase measures a leave and a rejoin, which the grace period would prevent.
    async with group_of(options, busy_timeout=0) as cluster:
        ledger = cluster.ledger
        victim = random.choice(NAMES)
        others = [name for name in NAMES if name != victim]
        gone = ledger.expect("failed", victim, others)
        stopped_at = time.monotonic()
        cluster.worker_of[victim].signal(signal.SIGSTOP)
        await trio.sleep(options.stopped)
        back = ledger.expect("joined", victim, others)
        continued_at = time.monotonic()
        cluster.worker_of[victim].signal(signal.SIGCONT)
        await ledger.outcome(back, options.limit)
        await ledger.outcome(gone, 0.001)
        await trio.sleep(GRACE)
        since = [record for record in ledger.records if record.at >= stopped_at]
        leaves = _counts(since, others, lambda record: record.kind == "failed" and record.subject == victim)
        joins = _counts(since, others, lambda record: record.kind == "joined" and record.subject == victim)
        false_leaves = sum(
            record.observer == victim and record.kind in ("failed", "left") for record in since
        )
        return Stopped(
            seconds=options.stopped,
            leaves=leaves,
            joins=joins,
            left_after=_after(gone, stopped_at),
            back_after=_after(back, continued_at),
            false_leaves=false_leaves,
            sound={*leaves, *joins} == {1} and not false_leaves,
        )


async def _split(options: Options, all_seeds: bool) -> Split:
    async with open_network(SIDES) as network:
        seeds = network.endpoints if all_seeds else network.endpoints[:1]
        async with group_of(options, NAMES, network.prefixes, network.endpoints, seeds) as cluster:
            return await _cut_and_heal(options, network, cluster, len(seeds))


async def _cut_and_heal(options: Options, network: Network, cluster: Cluster, seeds: int) -> Split:
    ledger = cluster.ledger
    left, right = NAMES[: SIDES[0]], NAMES[SIDES[0] :]
    sides = [(left, right), (right, left)]
    ledger.gone.update(NAMES)
    failures = [ledger.expect("failed", name, here) for here, there in sides for name in there]
    cut_at = time.monotonic()
    await network.cut()
    await trio.sleep(options.split)
    returns = [ledger.expect("joined", name, here) for here, there in sides for name in there]
    healed_at = time.monotonic()
    await network.heal()
    converged_at = await cluster.wait_all_live(options.limit)
    for change in returns:
        await ledger.outcome(change, options.limit if converged_at is not None else 1)
    for change in failures:
        await ledger.outcome(change, 0.001)
    await trio.sleep(GRACE)
    members = [(await cluster.request(name, "members", within=WORKER_TIMEOUT))["members"] for name in NAMES]
    # Include unexpected joins, because a member that was wrongly removed must also return.
    joined = [record.at for record in ledger.records if record.kind == "joined" and record.at >= healed_at]
    missed = sum(len(change.pending) for change in (*failures, *returns))
    return Split(
        seconds=options.split,
        seeds=seeds,
        parted_after=_last_after(failures, cut_at),
        views_after=None if converged_at is None else converged_at - healed_at,
        groups_after=None if missed else max(joined) - healed_at,
        missed=missed,
        unexpected=ledger.unexpected,
        sound=converged_at is not None
        and not missed
        and not ledger.unexpected
        and all(view == NAMES for view in members),
    )


def _after(change: Change, since: float) -> float | None:
    return None if change.last is None or change.pending else change.last - since


def _last_after(changes: Iterable[Change], since: float) -> float | None:
    delays = [_after(change, since) for change in changes]
    known = [seconds for seconds in delays if seconds is not None]
    return max(known) if len(known) == len(delays) else None


def _counts(
    records: Iterable[Record], observers: Sequence[str], about: Callable[[Record], bool]
) -> list[int]:
    matching = [record for record in records if about(record)]
    return [sum(record.observer == name for record in matching) for name in observers]
