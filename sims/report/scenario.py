"""The animated scenario: a small cluster starts, suffers several faults and recovers.

Each step waits for the previous one to finish on every node, so no seed cuts a step short. Failure to
converge is an error.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gossipgroups.protocol.groups.rules import Join, Leave
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.protocol.status import Status
from gossipgroups.testing.latency import Uniform
from gossipgroups.testing.medium import Line
from sims.engine import Process, Simulation, address_of
from sims.report.film import Film, Recorder

NODES = 12
GROUP = "workers"
FIRST_SIDE = 5
"""Nodes on the first side of the partition."""
LINE = Line(latency=Uniform(0.04, 0.12))
"""Slow enough that datagrams are visible in flight."""
LIMIT = 60.0
"""Timeout for each step, in seconds."""
STEP_PAUSE = 2.0
"""Idle seconds between steps."""


def filmed(seed: int) -> Film:
    """Run the scenario and record it."""
    recorder = Recorder([address_of(index) for index in range(NODES)], GROUP)
    Scenario(Simulation(seed, line=LINE, watchers=[recorder]), recorder.chapter).play()
    return recorder.film()


class Scenario:
    """Runs the scenario on a new simulation and announces each chapter."""

    def __init__(self, simulation: Simulation, announce: Callable[[str], None]) -> None:
        self._simulation = simulation
        self._announce = announce
        self._all: list[Process] = []

    def play(self) -> None:
        """Run all steps, from startup to convergence after the partition."""
        self._start()
        self._join()
        self._crash()
        self._stall()
        self._partition()
        self._heal()

    def _start(self) -> None:
        self._announce(f"{NODES} nodes start; each knows the first one's address")
        for index in range(NODES):
            seeds = [address_of(0)] if index else []
            self._all.append(self._simulation.start(address_of(index), f"node-{index + 1}", seeds=seeds))
            self._simulation.advance(0.1)
        self._converge(self._all)

    def _join(self) -> None:
        self._announce(f"node-1 creates the group “{GROUP}” and joins it")
        self._enter(self._all[0])
        self._converge(self._all)
        self._announce("More members join, a quarter of a second apart")
        for process in self._all[1:8]:
            self._enter(process)
            self._simulation.advance(0.25)
        self._converge(self._all)

    def _crash(self) -> None:
        crashed = self._all.pop(7)
        self._announce("node-8's machine fails silently")
        self._simulation.crash(crashed, silent=True)
        self._until(lambda: all(_status(process, crashed) is Status.DEAD for process in self._all), "death")
        self._converge(self._all)

    def _stall(self) -> None:
        stalled, others = self._all[3], [*self._all[:3], *self._all[4:]]
        self._announce("node-4 stalls, and is suspected")
        self._simulation.pause(stalled)
        self._until(
            lambda: all(_status(process, stalled) is Status.SUSPECT for process in others), "suspicion"
        )
        self._simulation.advance(1.0)
        self._announce("node-4 resumes and refutes the suspicion")
        self._simulation.resume(stalled)
        self._converge(self._all)

    def _partition(self) -> None:
        sides = self._all[:FIRST_SIDE], self._all[FIRST_SIDE:]
        self._announce("The network partitions; each side declares the other dead")
        self._simulation.medium.partition([process.host for process in sides[0]])
        self._simulation.did("partition")
        self._until(
            lambda: all(len(process.node.state.live) == len(side) for side in sides for process in side),
            "parting",
        )
        for side in sides:
            self._converge(side)
        self._announce("Changes on both sides: node-2 leaves the group, node-11 joins it")
        self._simulation.submit(self._all[1], Leave(GROUP, "node-2"))
        self._enter(self._all[-2])
        for side in sides:
            self._converge(side)

    def _heal(self) -> None:
        self._announce("The network heals; anti-entropy merges the two states")
        self._simulation.medium.mend()
        self._simulation.did("heal")
        self._until(
            lambda: all(len(process.node.state.live) == len(self._all) for process in self._all), "heal"
        )
        self._converge(self._all)
        self._announce("All nodes have converged again")
        self._simulation.advance(STEP_PAUSE)

    def _enter(self, process: Process) -> None:
        name = process.node.state.own.name
        self._simulation.submit(process, Join(GROUP, name, encode_capabilities(None), create=True))

    def _converge(self, processes: Sequence[Process]) -> None:
        """Advance time until these processes converge to the same state, then pause briefly."""

        def converged() -> bool:
            digests = {process.node.state.replica.digest for process in processes}
            return len(digests) == 1 and not any(process.node._convergence.open for process in processes)

        self._simulation.advance(0.5)
        self._until(converged, "rest")
        self._simulation.advance(STEP_PAUSE)

    def _until(self, condition: Callable[[], bool], what: str) -> None:
        if not self._simulation.advance_until(condition, LIMIT):
            raise RuntimeError(
                f"seed {self._simulation.seed}: no {what} within {LIMIT:g} s, at {self._simulation.now:.1f} s"
            )


def _status(observer: Process, subject: Process) -> Status | None:
    register = observer.node.state.replica.nodes.get(subject.node.node_id)
    return None if register is None else register.status
