"""Finds out for `gossipgroups jobs` whether jobs wait. Only nodes with jobs, and their seeds, know that."""

# Slow to import, and only for other hosts.
__lazy_modules__ = ["gossipgroups.cli.query.remote", "gossipgroups.cli.query.votes", "trio"]

from contextlib import suppress

import trio

from gossipgroups.cli.options import Connection
from gossipgroups.cli.query.local import LocalNode
from gossipgroups.cli.query.remote import RemoteSource, observe
from gossipgroups.cli.query.votes import read_witnesses, through
from gossipgroups.errors import GossipError
from gossipgroups.formatting.waits import choose_waiting, describe_hold, describe_wait
from gossipgroups.protocol.stats import Votes


def explain_wait(
    source: LocalNode | RemoteSource, connection: Connection, *, has_idle_work: bool
) -> str | None:
    """Return a line about the jobs that wait, if any do. Call it after reading the jobs from `source`."""
    counts: list[tuple[str, Votes]] = []
    with suppress(GossipError):  # the jobs are listed, even if the node has stopped since or is outdated
        if isinstance(source, LocalNode):
            counts = [(source.name, source.read_votes())]
        is_known = any(votes.voters for _, votes in counts)
        if not isinstance(source, LocalNode) or (has_idle_work and not is_known):
            counts = _read_over_network(source, connection)
    if waiting := choose_waiting(counts):
        return describe_wait(*waiting)
    if has_idle_work:
        return next((describe_hold(votes) for _, votes in counts if votes.outvoted), None)
    return None


def _read_over_network(source: LocalNode | RemoteSource, connection: Connection) -> list[tuple[str, Votes]]:
    if isinstance(source, LocalNode):
        connection, observation = through(source, connection), None
    else:
        connection, observation = source.connection, source.observation
    witnesses = trio.run(read_witnesses, connection, observation or trio.run(observe, connection))
    return [(one.name, one.votes) for one in witnesses]
