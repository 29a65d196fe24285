"""`gossipgroups cordon` and `uncordon`: take hosts or processes out of service, and put them back."""

from __future__ import annotations

import re
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import ip_address

import trio

from gossipgroups import Coordinator
from gossipgroups.api.base import snapshot_of
from gossipgroups.cli.forget import choose_hosts
from gossipgroups.cli.guest import run_as_guest
from gossipgroups.cli.options import Connection
from gossipgroups.errors import GossipError, name_list
from gossipgroups.formatting.text import counted, printable
from gossipgroups.jobs.rows import are_all_cordoned
from gossipgroups.jobs.rules.listing import ListedJob, list_jobs
from gossipgroups.protocol.cordons import cordons_for, host_cordon, member_cordon, target_of
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.versions import OLDEST_PROTOCOL
from gossipgroups.runtime.cordon_status import open_calls_of
from gossipgroups.settings.parsing import quoted

CHECK_INTERVAL = 0.1
REPORT_INTERVAL = 2.0
"""The fewest seconds between two lines about the wait."""
MAX_WAITS_SHOWN = 4


async def cordon(names: Sequence[str], connection: Connection, seconds: float) -> int:
    """Cordon all the targets or none, and wait for their work to end. Raises `GossipError`."""
    await run_as_guest("cordon", connection, partial(_cordon, names=names, seconds=seconds))
    return 0


async def uncordon(names: Sequence[str], connection: Connection) -> int:
    """Lift all the named cordons or none. Raises `GossipError`."""
    await run_as_guest("uncordon", connection, partial(_uncordon, names=names))
    return 0


async def _cordon(guest: Coordinator, names: Sequence[str], seconds: float) -> None:
    peers = _peers_of(guest)
    cordons = sorted({one for name in names for one in await _choose_new(name, peers)})
    old = [node for node in peers if node.version <= OLDEST_PROTOCOL]  # until 0.12.0
    if deaf := tuple(node.name for node in _covered(old, cordons)):
        raise GossipError(
            f"nothing was cordoned: the release of {name_list(deaf)} ignores cordons; upgrade it"
        )
    if old:
        _tell(f"{counted(len(old), 'node')} of an older release may go on calling cordoned members")
    for one in cordons:
        kind, name = target_of(one)
        await (guest.cordon(host=name) if kind == "host" else guest.cordon(name))
        affected = tuple(sorted(node.name for node in _covered(peers, [one])))
        where = (
            f", with {name_list(affected) if affected else 'no process at present'}" if kind == "host" else ""
        )
        print(printable(f"cordoned {kind} {name}{where}"), flush=True)
    await _wait_until_idle(guest, cordons, seconds)
    snapshot = snapshot_of(guest)
    for job in list_jobs(snapshot.claims, snapshot.views):
        if job.unstarted and are_all_cordoned(snapshot, job):
            _tell(f"{_name_of(job)} now runs nowhere, because all its callers are cordoned")
    print("no job and no earlier call is left there")


async def _wait_until_idle(guest: Coordinator, cordons: Collection[str], seconds: float) -> None:
    deadline, shown, show_at = trio.current_time() + seconds, "", 0.0
    while waits := list(_find_waits(guest, cordons)):
        if not snapshot_of(guest).cordons.issuperset(cordons):
            raise GossipError("the cordon was lifted before the work had ended; repeat the command")
        more = len(waits) - MAX_WAITS_SHOWN
        text = "; ".join(waits[:MAX_WAITS_SHOWN]) + (f"; and {more} more" if more > 0 else "")
        if (now := trio.current_time()) >= deadline:
            raise GossipError(
                printable(f"still waiting after {seconds:g} s for {text}. ")
                + "The cordon stays; repeat the command, or stop those processes"
            )
        if text != shown and now >= show_at:
            shown, show_at = text, now + REPORT_INTERVAL
            _tell(f"waiting for {text}")
        await trio.sleep(CHECK_INTERVAL)


def _find_waits(guest: Coordinator, cordons: Collection[str]) -> Iterator[str]:
    snapshot = snapshot_of(guest)
    jobs = list_jobs(snapshot.claims, snapshot.views)
    for node in _covered(_peers_of(guest), cordons):
        listed = ((job, claim) for job in jobs if (claim := job.claims.get(node.node_id)))
        claims = [(job, claim) for job, claim in listed if claim.claimed and not claim.has_returned]
        for job, claim in claims:
            yield f"{node.name} to {'hand over' if claim.running else 'end the cleanup of'} {_name_of(job)}"
        if calls := open_calls_of(snapshot, node.node_id):
            yield f"{node.name} to finish {counted(calls, 'call')}"
        elif calls is None and not claims:
            yield f"{node.name} to confirm"


async def _uncordon(guest: Coordinator, names: Sequence[str]) -> None:
    snapshot, peers = snapshot_of(guest), _peers_of(guest)
    cordons = sorted({one for name in names for one in await _choose_existing(name, snapshot, peers)})
    for kind, name in map(target_of, cordons):
        await (guest.uncordon(host=name) if kind == "host" else guest.uncordon(name))
        print(printable(f"uncordoned {kind} {name}"), flush=True)
    for node in _covered(peers, cordons):
        for kind, name in map(target_of, snapshot_of(guest).cordons.intersection(cordons_for(node))):
            _tell(f"{node.name} stays out of service, because the {kind} {name} is cordoned too")


async def _choose_new(name: str, peers: Collection[NodeRegister]) -> set[str]:
    if any(node.name == name for node in peers):
        return {member_cordon(name)}
    if hosts := await _find_hosts(name, {node.address.host for node in peers}, peers):
        return set(map(host_cordon, hosts))
    with suppress(ValueError):  # a host may be down already
        return {host_cordon(ip_address(name.strip("[]")).compressed)}
    raise GossipError(
        f"nothing was cordoned: {quoted(name)} is neither a running process nor its host; pass a name from "
        "'gossipgroups nodes', or an IP address"
    )


async def _choose_existing(name: str, snapshot: Snapshot, peers: Collection[NodeRegister]) -> set[str]:
    if member_cordon(name) in snapshot.cordons:
        return {member_cordon(name)}
    targets = sorted(map(target_of, snapshot.cordons))
    if hosts := await _find_hosts(name, {host for kind, host in targets if kind == "host"}, peers):
        return set(map(host_cordon, hosts))
    known = ", ".join(f"{kind} {target}" for kind, target in targets)
    raise GossipError(
        printable(f"nothing was uncordoned: {quoted(name)} has no cordon of its own; ")
        + (printable(f"the cordons are for {known}") if known else "there are none")
    )


async def _find_hosts(name: str, hosts: set[str], peers: Collection[NodeRegister]) -> set[str]:
    """Return those of these hosts that a name stands for. A machine often resolves its own to loopback."""
    default_id = re.compile(rf"{re.escape(name)}-[0-9a-f]+-\d+")
    named = {node.address.host for node in peers if default_id.fullmatch(node.name)}
    return named & hosts or await choose_hosts(name, hosts)


def _peers_of(guest: Coordinator) -> list[NodeRegister]:
    nodes = snapshot_of(guest).registers.values()
    return [node for node in nodes if node.status.live and node.node_id != guest.node.node_id]


def _covered(peers: Collection[NodeRegister], cordons: Collection[str]) -> list[NodeRegister]:
    covered = (node for node in peers if any(one in cordons for one in cordons_for(node)))
    return sorted(covered, key=lambda node: node.name)


def _name_of(job: ListedJob) -> str:
    return f"{f'job {job.key!r}' if job.key else 'the job'} of group {job.group_id!r}"


def _tell(text: str) -> None:
    print(printable(text), file=sys.stderr, flush=True)
