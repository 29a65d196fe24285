"""Simulated machines with a limited number of cores and a run queue.

Each core runs one turn at a time. Other processes wait in FIFO order, along with their datagrams. A turn that
costs c seconds occupies its core for c / speed seconds, which models competing programs or a cgroup quota.
Its datagrams depart after c seconds.

A process on a dedicated machine is thus throttled independently, while processes on a shared machine compete.
"""

from collections.abc import Iterable

from gossipgroups.config import Config
from sims.engine import Cost, Process, Simulation, Watcher


class Machine:
    """A set of cores shared by the processes assigned to it."""

    __slots__ = ("free", "generation", "processors", "queue", "speed")

    def __init__(self, processors: int, speed: float = 1.0) -> None:
        self.processors = processors
        self.speed = speed
        """Relative core speed: at 0.1, a turn occupies a core for ten times its cost."""
        self.free = processors
        self.generation = 0
        self.queue: dict[Process, None] = {}


class CrowdedSimulation(Simulation):
    """A simulation with CPU contention. Processes not assigned to a machine are not throttled."""

    def __init__(self, seed: int, config: Config, *, cost: Cost, watchers: Iterable[Watcher] = ()) -> None:
        super().__init__(seed, config, cost=cost, watchers=tuple(watchers))
        self._machines: dict[int, Machine] = {}

    def place(self, process: Process, machine: Machine) -> None:
        """Assign a process to a machine."""
        self._machines[process.number] = machine

    def set_speed(self, machine: Machine, speed: float) -> None:
        """Change a machine's speed and free its cores immediately."""
        self.did("starve" if speed < machine.speed else "release")
        machine.speed = speed
        machine.generation += 1
        machine.free = machine.processors
        self._serve(machine)

    def _turn(self, process: Process) -> None:
        if process.turn_at != self.now:
            return
        machine = self._machines.get(process.number)
        if machine is None:
            super()._turn(process)
        elif machine.free:
            self._have_turn(process, machine)
        else:
            # Its `turn_at` stays in the past, so that nothing wakes it a second time.
            machine.queue[process] = None

    def _have_turn(self, process: Process, machine: Machine) -> None:
        process.turn_at = self.now
        super()._turn(process)
        machine.free -= 1
        kept = (process.busy_until - self.now) / machine.speed
        self.after(kept, self._freed, machine, machine.generation)

    def _freed(self, machine: Machine, generation: int) -> None:
        if generation == machine.generation:
            machine.free += 1
            self._serve(machine)

    def _serve(self, machine: Machine) -> None:
        while machine.free and machine.queue:
            process = next(iter(machine.queue))
            del machine.queue[process]
            if process.running and not process.paused:
                self._have_turn(process, machine)
