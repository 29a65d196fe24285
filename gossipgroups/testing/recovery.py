"""Ends the waits of jobs during a schedule's recovery, as an operator would with `gossipgroups forget`.

The loss of half of the hosts stops jobs for good. Without an operator, no program could promise that its jobs
run again after every schedule of faults. A takeover that needs no operator takes as long as in production.
"""

from __future__ import annotations

from functools import partial

from gossipgroups.runtime.calls import Forget
from gossipgroups.testing.history import Note
from gossipgroups.testing.recorder import Recorder

FORGET_INTERVAL = 0.5
"""Seconds between attempts. A node forgets only the peers that it has declared dead, which takes a while."""


def forget_exited_nodes(recorder: Recorder) -> None:
    """Tell the nodes whose jobs wait which nodes have exited."""
    if not recorder.jobs:
        return
    exited = frozenset(recorder.exited_nodes)
    for host, handle in recorder.running_handles() if exited else ():
        call = handle.send(Forget(exited))
        call.result.call_when_done(partial(_record, recorder, host, call))


def _record(recorder: Recorder, host: str, call: Forget) -> None:
    if call.result.error is None and (names := call.result.result()):
        recorder.add(Note(recorder.clock(), f"an operator tells {host} to forget {', '.join(names)}"))
