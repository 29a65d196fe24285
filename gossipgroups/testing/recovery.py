"""Ends the waits of jobs during a schedule's recovery, as an operator would with `gossipgroups forget`.

The loss of half of the hosts stops jobs for good. Without an operator, no program could promise that its jobs
run again after every schedule of faults. A takeover that needs no operator takes as long as in production.
"""

from functools import partial

from gossipgroups.runtime.calls import Forget
from gossipgroups.testing.history import Note
from gossipgroups.testing.recorder import Recorder

FORGET_INTERVAL = 0.5
"""Seconds between attempts. A node forgets only the peers that it has declared dead, which takes a while."""


def forget_exited_nodes(recorder: Recorder) -> None:
    """Tell the nodes whose jobs wait which nodes have exited, and which listed hosts are down."""
    if not recorder.vacuity.jobs:
        return
    exited, handles = frozenset(recorder.exited_nodes), recorder.running_handles()
    registers = (handle.snapshot.registers.get(handle.node_id) for _, handle in handles if handle.node_id)
    running_hosts = frozenset(node.address.host for node in registers if node is not None)
    for host, handle in handles:
        if not (exited or handle.status.stats.votes.silent_seeds):
            continue
        call = handle.send(Forget(exited, running_hosts))
        call.result.call_when_done(partial(_record, recorder, host, call))


def _record(recorder: Recorder, host: str, call: Forget) -> None:
    if call.result.error is None and (names := call.result.result()):
        recorder.add(Note(recorder.clock(), f"an operator tells {host} to forget {', '.join(names)}"))
