"""Connects the rules of a periodic job to its claim and its log."""

from collections.abc import Collection, Iterator

from gossipgroups.jobs.rules.claimant import Claimant
from gossipgroups.jobs.rules.record import Participant
from gossipgroups.jobs.rules.schedules import Timetable
from gossipgroups.jobs.rules.ticks import Ownership, Ticker
from gossipgroups.jobs.runtime.calls import Release
from gossipgroups.jobs.runtime.job_log import JobLog, Obstacle
from gossipgroups.jobs.runtime.writer import ClaimWriter


class Periodic:
    """The ticks of one job on this node. Wall times are in seconds since the epoch."""

    def __init__(
        self, timetable: Timetable, claimant: Claimant, writer: ClaimWriter, log: JobLog, wall_time: float
    ) -> None:
        self.ticker = Ticker(timetable, _milliseconds(wall_time))
        self._claimant = claimant
        self._writer = writer
        self._log = log
        self._patience = 0.0
        """Seconds from the start of the latest run until two more ticks have come."""

    def step(self, others: Collection[Participant], wall_time: float, now: float, *, may_run: bool) -> None:
        """Apply the rules, and put their result into the claim."""
        ticker, writer = self.ticker, self._writer
        own = Ownership(may_run, self._claimant.claim.version, writer.converged, bool(writer.in_flight))
        ticker.step(others, own, _milliseconds(wall_time), now)
        self._claimant.state_ticks(ticker.published.encode(), must_write=ticker.must_write)
        if ticker.has_discarded:
            self._log.report_future_tick()

    def start(self, now: float) -> int | None:
        """Return the tick that is due, if any, and note the start of its run."""
        ticker, timetable = self.ticker, self.ticker.timetable
        if (tick := ticker.due) is not None:
            if (skipped := ticker.start(tick, now)) is not None:
                self._log.report_skipped_ticks(timetable.time_of(skipped), timetable.time_of(tick))
            self._patience = (timetable.after(timetable.after(tick)) - tick) / 1000
        return tick

    def end(self, call: Release, now: float) -> None:
        """Note the end of the run. An exception in the cleanup of a cancelled one does not end its tick."""
        outcome = call.outcome
        if outcome == "cancelled" or (call.was_revoked and outcome != "returned"):
            if (tick := self.ticker.running_tick) is not None:
                self._log.report_cancelled_tick(self.ticker.timetable.time_of(tick))
            self.ticker.abandon()
        else:
            self.ticker.finish(
                has_raised=outcome != "returned", version=self._claimant.claim.version, now=now
            )

    def find_obstacles(self) -> Iterator[Obstacle]:
        """Yield what an operator must know if it lasts."""
        if (tick := self.ticker.running_tick) is not None:
            text = "its run has outlasted two periods, so ticks are skipped; give its calls a timeout"
            yield Obstacle(text, patience=self._patience, topic=f"tick {tick}")
        elif self.ticker.is_busy:
            yield Obstacle("its tick waits, because its claim does not converge; run `gossipgroups check`")


def _milliseconds(wall_time: float) -> int:
    return max(0, int(wall_time * 1000))
