"""Makes the ticks of periodic jobs due, by moving the wall clocks of all hosts and of the checks together.

A jump spoils every duration that a test measures across it with `time.time()`. A play therefore looks ahead,
and jumps once, when the jobs are first offered and nothing has run yet. It jumps so far that the tick falls
on the schedule's first `Tick`, which then only has to wait. One jump serves all jobs, because a job whose
tick has been passed runs it late. A second jump follows only for a later `Tick`, a job that is offered later,
or a first tick that was lost or has raised.

A job misses a tick that passes before its node has learnt of the call. Nodes therefore see a jump a moment
after the programs, which see it during the call itself.
"""

from collections.abc import Iterable
from typing import NamedTuple

from gossipgroups.errors import InvalidValue
from gossipgroups.jobs.rules.schedules import Timetable
from gossipgroups.testing.clocks import WALL_TIME_AT_ZERO
from gossipgroups.testing.history import JobName
from gossipgroups.testing.network import SimulatedNetwork
from gossipgroups.testing.recorder import Recorder

LEAD = 2.0
"""Seconds from a jump until the tick, in which its owner notices the jump and prepares the run."""
MAX_WAIT = 30.0
"""Seconds for which a `Tick` waits rather than move the clocks."""
OFFER_TIME = 0.01
"""Seconds in which a node learns of a call for a job."""
ROUNDING = 0.01
"""Seconds by which a planned tick may be off, because timetables count whole milliseconds."""


class PlannedTick(NamedTuple):
    """A `Tick` step that is still to come."""

    key: str | None
    seconds: float
    """The time until its tick should be due."""


class WallClocks:
    """The wall clocks of one run. Wall times are in milliseconds since the epoch, as in `Timetable`."""

    def __init__(self, network: SimulatedNetwork, recorder: Recorder) -> None:
        self._network = network
        self._recorder = recorder

    def approach_tick(self, key: str | None, early: float, patience: float) -> float | None:
        """Bring a job's next tick near, and return the seconds until it is due, unless there is no job.

        `patience` is the seconds that may be added to `MAX_WAIT`.
        """
        if (job := self._choose_job(key)) is None:
            if key is None:
                return None
            keys = ", ".join(sorted({repr(name.key) for name in self._recorder.timetables})) or "none"
            raise InvalidValue(
                f"cannot make job {key!r} tick; pass the key of a periodic job that the program has called "
                f"for ({keys}), or delay the steps with 'ready'"
            )
        wall = self._wall_time(job)
        seconds = (self._recorder.timetables[job].after(wall + round(early * 1000)) - wall) / 1000
        if seconds <= MAX_WAIT + patience + early:
            return seconds
        self._jump(seconds - LEAD - early)
        return LEAD + early

    def make_due(self, jobs: Iterable[JobName], within: float, planned: PlannedTick | None = None) -> None:
        """Jump just so far that these jobs tick `within` some seconds, and a planned `Tick` needs no jump."""
        chosen = None if planned is None else self._choose_job(planned.key)
        lag = self._network._lag_of_nodes(self._recorder.clock())
        waits = [self._seconds_until_tick(job, after=-lag) for job in jobs if job != chosen]
        longest = max((seconds for seconds in waits if seconds > max(within, LEAD)), default=0.0)
        if planned is not None and chosen is not None and self._period_of(chosen) > MAX_WAIT:
            # After a restart of all callers, the clocks may be set already, apart from a rounding error.
            seconds = self._seconds_until_tick(chosen, max(longest, planned.seconds - ROUNDING))
            if seconds > planned.seconds + ROUNDING:
                self._jump(seconds - planned.seconds)
        elif longest:
            self._jump(longest - LEAD)

    def _choose_job(self, key: str | None) -> JobName | None:
        """Return the job of a `Tick`. Without a key, the seed chooses, so that a search reaches every job."""
        jobs = [job for job in self._recorder.timetables if key in (None, job.key)]
        jobs = [job for job in jobs if self._period_of(job) > MAX_WAIT] or jobs
        jobs.sort(key=lambda job: (-self._period_of(job), job.group, job.key))
        return jobs[self._network.seed % len(jobs)] if jobs else None

    def _period_of(self, job: JobName) -> float:
        """Return the seconds between two ticks. For a cron line, they are only a sample."""
        timetable: Timetable = self._recorder.timetables[job]
        first = timetable.after(0)
        return (timetable.after(first) - first) / 1000

    def _seconds_until_tick(self, job: JobName, after: float) -> float:
        """Return the seconds from now until the first tick that is at least `after` seconds away."""
        wall = self._wall_time(job)
        return (self._recorder.timetables[job].after(wall + round(after * 1000) - 1) - wall) / 1000

    def _wall_time(self, job: JobName) -> int:
        """Read the clock of a job's caller, because the test may have given each host an offset."""
        callers = self._recorder.callers().get(job, self._recorder.hosts)
        offset = self._network._clock_offset_of(self._network.address(callers[0]))
        return round((WALL_TIME_AT_ZERO + self._recorder.clock() + offset) * 1000)

    def _jump(self, seconds: float) -> None:
        self._recorder.read_wall_clocks()  # so that it can tell the ticks that were due from those passed
        network, now = self._network, self._recorder.clock()
        network._clock_advance += seconds
        network._unseen_jump = network._lag_of_nodes(now) + seconds, now + OFFER_TIME
        self._recorder.read_wall_clocks()
