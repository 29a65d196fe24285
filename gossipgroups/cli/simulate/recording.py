"""Records each node's state over time, for the animation."""

from math import ceil
from typing import Any, get_args

from gossipgroups.cli.simulate.naming import name_targets
from gossipgroups.cli.simulate.scenario import GROUP, Scenario, node_name
from gossipgroups.cli.simulate.summary import Traffic
from gossipgroups.cli.simulate.views import State
from gossipgroups.testing.page.lanes import Lanes
from gossipgroups.testing.page.track import TrackPoint, extend_track

STATES: tuple[State, ...] = get_args(State)
MAX_FRAMES = 2000
"""A node's track keeps only its last state in each frame, which bounds the size of the page."""
MIN_FRAME_MS = 10


class Recording:
    """A run's tracks. Times are milliseconds since the cluster started."""

    def __init__(
        self, scenario: Scenario, traffic: Traffic, group: str = GROUP, lanes: Lanes | None = None
    ) -> None:
        self.group = group
        self._lanes = lanes or Lanes()
        self._scenario = scenario
        self._traffic = traffic
        self._end = self._ms(scenario.duration)
        self._frame = MIN_FRAME_MS * ceil(self._end / MAX_FRAMES / MIN_FRAME_MS)
        self._tracks: list[list[TrackPoint]] = [[] for _ in range(scenario.slots)]

    def note(self, now: float, slot: int, state: State, members: int) -> None:
        """Record a node's state and the size of its view."""
        time = self._ms(now) // self._frame * self._frame
        track = self._tracks[slot]
        if track and track[-1].time == time:
            track.pop()
        extend_track(track, TrackPoint(time, STATES.index(state), members))

    def json(self) -> dict[str, Any]:
        """Return the data that `run.js` plays."""
        scenario = self._scenario
        chapters = [(self._ms(phase.start), phase.title + name_targets(phase)) for phase in scenario.phases]
        chapters += [
            (self._ms(phase.end), f"end of: {phase.title}")
            for phase in scenario.phases
            if phase.end > phase.start
        ]
        names = [node_name(slot) for slot in range(scenario.slots)]
        return {
            "origin": self._ms(0),
            "end": self._end,
            "states": STATES,
            "names": names,
            "zones": [(name, list(scenario.zone_slots(zone))) for zone, name in enumerate(scenario.zones)],
            "chapters": sorted(chapters, key=lambda chapter: chapter[0]),
            "tracks": self._tracks,
            "jobs": self._lanes.json(names, lambda time: round(1000 * time)),
            "peaks": [max(second) for second in zip(*self._traffic.sent_bytes, strict=True)],
            "totals": [sum(second) for second in zip(*self._traffic.sent_bytes, strict=True)],
        }

    def _ms(self, time: float) -> int:
        return round((time + self._scenario.warm_up) * 1000)
