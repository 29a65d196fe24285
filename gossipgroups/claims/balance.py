"""Computes the assignment of shards that all candidates work towards."""

from __future__ import annotations

from collections.abc import Sequence

from gossipgroups.claims.record import Claim


def assign(count: int, candidates: Sequence[Claim]) -> list[int]:
    """Return a bitmap of shards for each candidate. The candidates are in order of preference.

    Their shares differ by at most one, and each keeps as many of its shards as its share allows, which
    minimises the moves. A shard with several claims goes to the first candidate that runs it, or else to the
    first that waits for it.
    """
    if not candidates:
        return []
    free = (1 << count) - 1
    running, waiting = [], []
    for claim in candidates:
        running.append(claim.running & free)
        free &= ~claim.running
    for claim in candidates:
        waiting.append(claim.waiting & free)
        free &= ~claim.waiting

    minimum, remainder = divmod(count, len(candidates))
    shares = [minimum] * len(candidates)
    # The larger shares go to candidates that would otherwise have to give up one more shard.
    order = sorted(range(len(candidates)), key=lambda i: (running[i] | waiting[i]).bit_count() <= minimum)
    for index in order[:remainder]:
        shares[index] += 1

    assignment = []
    for runs, waits, share in zip(running, waiting, shares, strict=True):
        kept = _lowest(runs, share)
        kept |= _lowest(waits, share - kept.bit_count())
        free |= (runs | waits) & ~kept
        assignment.append(kept)
    for index, share in enumerate(shares):
        added = _lowest(free, share - assignment[index].bit_count())
        assignment[index] |= added
        free &= ~added
    return assignment


def _lowest(bits: int, count: int) -> int:
    """Return up to `count` of the lowest shards in a bitmap."""
    if bits.bit_count() <= count:
        return bits
    rest = bits
    for _ in range(count):
        rest &= rest - 1
    return bits ^ rest
