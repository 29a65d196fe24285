"""Splits a fuzzing run into batches by input kind and encryption setting.

A batch's result depends only on its `Case`, so batches can run in parallel.
"""

from dataclasses import dataclass

from sims.fuzz.makers import KINDS
from sims.fuzz.target import Tally, fuzz, fuzz_forged, fuzz_replayed

FORGED, REPLAYED = "forged", "replayed"
BATCH = 20_000
"""Maximum number of datagrams per batch."""


@dataclass(frozen=True, slots=True)
class Case:
    """A batch of datagrams of one kind."""

    kind: str
    keyed: bool
    seed: int
    count: int


def run_batch(case: Case) -> tuple[Case, Tally]:
    """Run one batch and return it with its tally. Raises `Broken`."""
    if case.kind == FORGED:
        return case, fuzz_forged(seed=case.seed, count=case.count)
    if case.kind == REPLAYED:
        return case, fuzz_replayed(keyed=case.keyed, seed=case.seed, count=case.count)
    return case, fuzz(KINDS[case.kind], keyed=case.keyed, seed=case.seed, count=case.count)


def cases(datagrams: int, first_seed: int) -> list[Case]:
    """Return batches for every input kind, with and without encryption."""
    kinds = [(kind, keyed) for kind in (*KINDS, REPLAYED) for keyed in (False, True)] + [(FORGED, True)]
    return [
        Case(kind, keyed, first_seed + batch, min(BATCH, datagrams - batch * BATCH))
        for batch in range(-(-datagrams // BATCH))
        for kind, keyed in kinds
    ]
