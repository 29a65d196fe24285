"""A node's states over time, in the form that `run.js` plays."""

from typing import NamedTuple


class TrackPoint(NamedTuple):
    """A node's state from `time` onwards, in milliseconds."""

    time: int
    state: int
    """An index into the page's list of states."""
    members: int
    """The size of the node's view."""


def extend_track(track: list[TrackPoint], point: TrackPoint) -> None:
    """Append a point, unless only its time differs from the last one."""
    if not track or (track[-1].state, track[-1].members) != (point.state, point.members):
        track.append(point)
