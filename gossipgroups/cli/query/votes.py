"""Reads other nodes' counts of the voters over the network, for `jobs`, `check` and `forget`."""

import os
import random
from collections.abc import Collection, Iterable
from contextlib import closing
from dataclasses import replace
from typing import NamedTuple

import trio

from gossipgroups.cli.options import Connection
from gossipgroups.cli.query.local import LocalNode
from gossipgroups.cli.query.remote import Observation, exchange, read_keys
from gossipgroups.cli.query.survey import Survey
from gossipgroups.discovery.default_keys import LocalKey
from gossipgroups.discovery.names import resolve
from gossipgroups.errors import GossipError, InvalidValue
from gossipgroups.jobs.rules.listing import list_jobs
from gossipgroups.protocol.ids import NodeId, Peer
from gossipgroups.protocol.quorum.absent import ANY_JOB, AbsentNode
from gossipgroups.protocol.quorum.standing import SeedHosts
from gossipgroups.protocol.stats import Votes
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import Absent, decode_time
from gossipgroups.protocol.wire.seal import make_seal
from gossipgroups.settings.key_source import NO_KEYS
from gossipgroups.settings.url import default_bind
from gossipgroups.transport.udp.binding import open_datagrams, wildcard_for

QUERY_TIMEOUT = 1.5
"""Seconds for which a read-only command waits for answers: two slow round trips, and a retry."""


class Witness(NamedTuple):
    """What one node has answered."""

    name: str
    votes: Votes


async def run_survey(
    connection: Connection,
    peers: Collection[Peer],
    seconds: float,
    exited: Collection[NodeId] = (),
    down: Collection[str] = (),
) -> Survey:
    """Question nodes until all have answered, or for `seconds`. Raises `GossipError` for unreadable keys."""
    seal = make_seal(connection.cluster, read_keys(connection), os.urandom)
    survey = Survey(seal, random.SystemRandom(), peers, exited, down)
    addresses = [peer.address for peer in peers]
    with trio.move_on_after(seconds):
        # A seed on loopback may have peers on other hosts.
        if peers and (bind := await resolve(connection.bind or default_bind(tuple(map(str, addresses))))):
            with closing(open_datagrams(wildcard_for(bind[0], addresses))) as datagrams:
                await exchange(survey, datagrams, survey.ask, lambda: not survey.unfinished)
    return survey


def peers_of(observation: Observation, node_ids: Iterable[NodeId]) -> list[Peer]:
    """Return those of these live nodes that have a register. The seed is asked where it replied."""
    registers, seed = observation.snapshot.registers, observation.node
    return [
        seed if node_id == seed.node_id else registers[node_id].peer
        for node_id in sorted(node_ids)
        if node_id in registers
    ]


async def read_witnesses(connection: Connection, observation: Observation) -> list[Witness]:
    """Ask the seed that has been observed, and the nodes with jobs. Those that stay silent are left out."""
    snapshot = observation.snapshot
    # A job with a `Majority` counts its own votes.
    jobs = [job for job in list_jobs(snapshot.claims, snapshot.views) if not job.arguments.of]
    callers = {node_id for job in jobs for node_id in job.claims}
    healthy = {node_id for node_id in callers if snapshot.registers[node_id].status is Status.ALIVE}
    peers = peers_of(observation, {observation.node.node_id, *healthy})
    survey = await run_survey(connection, peers, QUERY_TIMEOUT)
    live = {node_id for node_id, node in snapshot.registers.items() if node.status.live}
    return [
        Witness(
            snapshot.registers[node_id].name,
            # With `doubt_timeout=0`, a node has jobs without being a witness.
            _votes_of(answer, survey.awaited.get(node_id), live)._replace(has_jobs=node_id in callers),
        )
        for node_id, answer in sorted(survey.answers.items())
    ]


def _votes_of(answer: Absent, seeds: SeedHosts | None, live: Collection[NodeId]) -> Votes:
    """Convert an answer, whose list also has the suspects."""
    absent = [AbsentNode.decode(entry, 0.0) for entry in answer.absentees if entry.node_id not in live]
    outvoted = [node for node in absent if node.outvoted_at <= 0.0 and ANY_JOB in node.tags]
    votes = Votes(
        is_waiting=bool(answer.is_waiting),
        voters=answer.voters,
        reached=answer.reached,
        absent=tuple(sorted((node.name, node.address.host) for node in absent)),
        outvoted=tuple(sorted((node.name, node.address.host) for node in outvoted)),
        doubt_timeout=decode_time(answer.doubt_timeout),
    )
    return votes if seeds is None else seeds.add_to(votes)


def through(node: LocalNode, connection: Connection) -> Connection:
    """Return the options that reach a local node over UDP, with its key file unless keys are given.

    Raises `GossipError` if the node has stopped, or if its keys cannot be found.
    """
    connection = replace(connection, cluster=node.cluster, seeds=(node.address,))
    if connection.keys is not None:
        return connection
    key_ids = next(row["key_ids"] for row in node.read("nodes") if row["node_id"] == node.node_id)
    [state] = node.read("check")
    if state["keys"] or not key_ids:
        return replace(connection, keys=state["keys"] or NO_KEYS)
    if not has_local_key(key_ids):
        raise GossipError(f"cannot find the keys of {node}, because they are not from a file; pass --keys")
    return connection


def has_local_key(key_ids: Collection[str]) -> bool:
    """Return whether the user's own key is among these."""
    try:
        return LocalKey(has_seeds=True).read().ids[0] in key_ids
    except InvalidValue:
        return False
