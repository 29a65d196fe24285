"""The guarantee of docs/jobs.md#periodic-jobs, as measures of a trial."""

from collections.abc import Iterator, Sequence
from itertools import combinations

from gossipgroups import Config
from gossipgroups.jobs.rules.ticks import MAX_SKEW
from sims.jobs.periodic.replicas import Run
from sims.jobs.periodic.trial import SAMPLING, Span, Trial
from sims.jobs.readings import Reading

NEWS_TIME = 2.0
"""Seconds within which the other callers hear of a run's end, or an orderly handover completes."""
TAKEOVER_TIME = 35.0
"""Seconds within which a job runs again after its owner has fallen silent."""
SILENCES = ("lose", "cut", "pause", "loss")


def measure(trial: Trial) -> list[Reading]:
    """Return the readings. Each count has the bound 0."""
    found: dict[str, Sequence[object]] = {
        "wrong ticks": list(_wrong_ticks(trial)),
        "repeats": list(_repeats(trial)),
        "overlaps": list(_overlaps(trial)),
        "interruptions": list(_interruptions(trial)),
    }
    return [*(Reading(name, len(runs), 0, runs[:1]) for name, runs in found.items()), _lateness(trial)]


def _wrong_ticks(trial: Trial) -> Iterator[Run]:
    """A run is for a tick of the schedule that has come, and is the latest such, by its owner's clock."""
    for run in trial.runs:
        assert run.tick is not None
        is_current = (
            run.tick <= run.wall_time + 0.001 and run.wall_time < run.tick + trial.case.period + 0.001
        )
        has_jumped = _spans(trial, run.began, run.began, "clock", "pause", host=run.host)
        if run.tick % trial.case.period or not (is_current or has_jumped):
            yield run


def _repeats(trial: Trial) -> Iterator[tuple[Run, Run]]:
    """A complete run is repeated only if its owner could not report its end, or a clock was far off."""
    for first, second in combinations(trial.runs, 2):
        if first.tick == second.tick and first.is_complete:
            told_by = first.ended + NEWS_TIME
            is_untold = _spans(trial, first.began, told_by, "crash", "lose", "cut", "pause", host=first.host)
            if not (is_untold or _far_clocks(trial, first.began, second.began)):
                yield first, second


def _overlaps(trial: Trial) -> Iterator[tuple[Run, Run]]:
    """As with any job, only a paused owner overlaps its successor."""
    for first, second in combinations(trial.runs, 2):
        if second.began < first.ended and not _spans(trial, first.began, first.ended, "pause"):
            yield first, second


def _interruptions(trial: Trial) -> Iterator[Run]:
    """A handover lets a short run finish, and nothing but a handover or a failure interrupts a long one."""
    handovers = ("stop", "cordon") if trial.case.run_time >= Config.lan().drain_timeout / 2 else ()
    for run in trial.runs:
        if not run.is_complete and run.ended < trial.ended:
            causes = _spans(trial, run.began - NEWS_TIME, run.ended, "crash", *handovers, host=run.host)
            if not causes + _spans(trial, run.began - TAKEOVER_TIME, run.ended, *SILENCES):
                yield run


def _lateness(trial: Trial) -> Reading:
    """Return the longest time for which a tick was due on every clock, and nothing kept it from running."""
    period, waited, worst = trial.case.period, 0.0, Reading("lateness", 0, NEWS_TIME)
    for now, slowest_clock in trial.samples:
        tick = slowest_clock - slowest_clock % period
        begun = [run for run in trial.runs if run.began <= now]
        # A clock that was ahead has run ticks early.
        has_run = any(
            run.is_complete and 0 <= (run.tick or 0) - tick <= MAX_SKEW / 1000 + period for run in begun
        )
        is_served = has_run or not begun or any(now < run.ended for run in begun)
        # A tick from the future is discarded when its run has ended. The one that replaces it is not run.
        has_discarded = _far_clocks(trial, now - period, now) or any(
            now - period <= run.ended <= now and (run.tick or 0) - tick > MAX_SKEW / 1000 for run in begun
        )
        is_excused = has_discarded or _spans(trial, now - TAKEOVER_TIME, now, *SILENCES)
        waited = 0 if is_served or is_excused else waited + SAMPLING
        if waited > worst.value:
            worst = worst._replace(value=waited, detail=f"the tick {tick:.0f} at {now:.1f} s")
    return worst if trial.runs else worst._replace(value=trial.ended, detail="no tick has run")


def _spans(trial: Trial, start: float, end: float, *kinds: str, host: str | None = None) -> list[Span]:
    """Return the upsets of these kinds that were in effect at any time in an interval."""
    spans = (span for span in trial.spans if span.began <= end and start <= span.ended)
    return [span for span in spans if span.upset.kind in kinds and host in (None, span.host)]


def _far_clocks(trial: Trial, start: float, end: float) -> list[Span]:
    return [span for span in _spans(trial, start, end, "clock") if abs(span.upset.offset) > MAX_SKEW / 1000]
