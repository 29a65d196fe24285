"""The virtual soak's workload: churn of members, nodes and groups, and process stalls.

Events are periodic so that hours are comparable, but their targets are random. Half of the nodes never stop,
which exposes growth with uptime. New nodes get a fresh address and member id; restarted nodes keep both.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from gossipgroups.protocol.groups.epochs import epoch_of, exists
from gossipgroups.protocol.groups.rules import Command, Create, Delete, Join, Leave
from gossipgroups.protocol.ids import Address
from sims.engine import Process, Simulation, address_of

CAPABILITIES = b"\x80"
GROUPS = [f"group-{number}" for number in range(4)]
"""Groups that exist throughout the run."""
MEMBER_EVERY = 7.0
"""Seconds between two joins or leaves."""
NODE_EVERY = 300.0
"""Seconds between node terminations."""
DOWN = 60.0
"""Seconds until a terminated node is replaced or restarted."""
JOB_EVERY = 180.0
"""Seconds between creations of temporary groups."""
JOB = 600.0
"""Lifetime of a temporary group, in seconds."""
JOB_MEMBERS = 3
RETRY = 30.0
"""Seconds between attempts to delete a group."""
STALL_EVERY = 1_700.0
STALL = 20.0
"""Stall duration in seconds, long enough for the node to be declared dead."""


@dataclass(frozen=True, slots=True)
class Identity:
    """A node's address and member id."""

    address: Address
    member: str


class Workload:
    """Generates load for a simulation. `tally` counts the events by kind."""

    def __init__(self, simulation: Simulation, nodes: int) -> None:
        self._simulation = simulation
        self._serial = 0
        self._jobs = 0
        self._ends = 0
        self._identities: dict[Process, Identity] = {}
        self.tally: Counter[str] = Counter()
        for _ in range(nodes):
            self._start(self._new_identity())
        self.steady = list(self._identities)[: (nodes + 1) // 2]
        """The processes that are never terminated."""

    def begin(self) -> None:
        """Create the groups and schedule the periodic events."""
        for group in GROUPS:
            self._submit(self.steady[0], Create(group), "group created")
        for every, action in (
            (MEMBER_EVERY, self._member),
            (NODE_EVERY, self._end_node),
            (JOB_EVERY, self._begin_job),
            (STALL_EVERY, self._stall),
        ):
            self._simulation.after(every, self._again, every, action)

    def _again(self, every: float, action: Callable[[], None]) -> None:
        self._simulation.after(every, self._again, every, action)
        action()

    def _submit(self, process: Process, command: Command, what: str) -> None:
        self._simulation.submit(process, command)
        self.tally[what] += 1

    def _new_identity(self) -> Identity:
        identity = Identity(address_of(self._serial), f"member-{self._serial}")
        self._serial += 1
        return identity

    def _start(self, identity: Identity) -> None:
        seeds = [process.address for process in list(self._identities)[:1]]
        self._identities[self._simulation.start(identity.address, identity.member, seeds=seeds)] = identity
        self.tally["node started"] += 1

    def _up(self) -> list[Process]:
        return [process for process in self._identities if process.is_up and not process.paused]

    def _any(self) -> Process:
        return self._simulation.random.choice(self._up())

    def _member(self) -> None:
        process, group = self._any(), self._simulation.random.choice(GROUPS)
        member = self._identities[process].member
        record = process.node.state.views[group].get(member)
        if record is not None and record.node_id == process.node.node_id:
            self._submit(process, Leave(group, member), "member left")
        else:
            self._submit(process, Join(group, member, CAPABILITIES), "member joined")

    def _end_node(self) -> None:
        """Terminate a node, cycling through graceful stop, process crash and machine loss."""
        candidates = [process for process in self._up() if process not in self.steady]
        if not candidates:
            return
        process = self._simulation.random.choice(candidates)
        identity = self._identities.pop(process)
        self._ends += 1
        match self._ends % 3:
            case 0:
                self._simulation.stop(process)
                self.tally["node stopped"] += 1
                identity = self._new_identity()
            case 1:
                self._simulation.crash(process)
                self.tally["node crashed, started again"] += 1
            case 2:
                self._simulation.crash(process, silent=True)
                self.tally["machine lost"] += 1
                identity = self._new_identity()
        self._simulation.after(DOWN, self._start, identity)

    def _stall(self) -> None:
        process = self._any()
        self._simulation.pause(process)
        self._simulation.after(STALL, self._simulation.resume, process)
        self.tally["process stalled"] += 1

    def _begin_job(self) -> None:
        """Create a temporary group with a few members."""
        self._jobs += 1
        group, up = f"job-{self._jobs}", self._up()
        for process in self._simulation.random.sample(up, min(JOB_MEMBERS, len(up))):
            join = Join(group, self._identities[process].member, CAPABILITIES, create=True)
            self._submit(process, join, "job joined")
        self._simulation.after(JOB, self._end_job, group)

    def _end_job(self, group: str) -> None:
        """Empty and delete the group, retrying while it has members."""
        process = self._any()
        state = process.node.state
        if not exists(epoch_of(state.replica, group)):
            self.tally["job ended"] += 1
            return
        members = list(state.views[group])
        for member in members:
            self._submit(process, Leave(group, member), "job left")
        if not members:
            self._submit(process, Delete(group), "group deleted")
        self._simulation.after(RETRY, self._end_job, group)
