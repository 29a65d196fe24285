"""Step types: frozen dataclasses that act on a `World`."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import permutations
from typing import Literal, get_args

from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.groups.epochs import epoch_of, exists
from gossipgroups.protocol.groups.rules import Command, Create, Delete, Join, Leave, LeaveAll, Update
from gossipgroups.protocol.ids import encode_name
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.protocol.wire.messages import MAX_MESSAGE
from gossipgroups.testing.medium import Line
from sims.engine import Process, Simulation
from sims.engine.simulation import JOIN_TIMEOUT
from sims.schedules.applications import HANDLERS, MIXED
from sims.schedules.attacker import ATTACKS
from sims.schedules.faults import FAULTS
from sims.schedules.fleet import DISTANT
from sims.schedules.operations import OPERATIONS
from sims.schedules.world import World

SHARED_MEMBER_ID = "shared"
MAX_WAIT = 3600.0
STARTUP_POLL = 0.002
"""Seconds between checks of whether a launched process has joined the cluster."""


class Step:
    """Base class for steps."""

    def take(self, world: World) -> None:
        """Apply the step."""
        raise NotImplementedError

    def places(self) -> Iterator[int]:
        """Yield the slots that the step refers to."""
        return iter(())


@dataclass(frozen=True, slots=True)
class Wait(Step):
    """Advance virtual time."""

    seconds: float

    def __post_init__(self) -> None:
        if not 0 <= self.seconds <= MAX_WAIT:
            raise InvalidValue(f"wait must be between 0 and {MAX_WAIT:g} seconds, got {self.seconds}")

    def take(self, world: World) -> None:
        world.simulation.advance(self.seconds)


@dataclass(frozen=True, slots=True)
class Operate(Step):
    """Submit an operation in a slot, using the member id common to all slots if `shared`."""

    what: str
    place: int
    group: str
    shared: bool = False
    apt: bool = True
    """Whether to fall back to another group if the operation is not applicable to this one."""

    def __post_init__(self) -> None:
        if self.what not in OPERATIONS:
            raise InvalidValue(f"unknown operation {self.what!r}; choose from {', '.join(OPERATIONS)}")

    def take(self, world: World) -> None:
        slot = world.place(self.place, world.can_act)
        if slot is None:
            return
        process = world.at(slot)
        state = process.node.state
        member = SHARED_MEMBER_ID if self.shared else f"member-{slot}"
        _, is_applicable, command = OPERATIONS[self.what]
        group = self.group
        if self.apt:
            group = world.group(
                group,
                lambda name: is_applicable(exists(epoch_of(state.replica, name)), state.views[name], member),
            )
        world.simulation.tally[self.what] += 1
        world.simulation.submit(process, command(group, member, encode_capabilities(len(process.operations))))

    def places(self) -> Iterator[int]:
        yield self.place


HostAction = Literal["join", "update", "leave"]
HOST_ACTIONS: tuple[HostAction, ...] = get_args(HostAction)
MAX_PADDING = 500
MAX_HOSTED = 220
"""The most members in one step. With over 256 on a node, the final `ask` would rightly find some busy."""


@dataclass(frozen=True, slots=True)
class Host(Step):
    """Change a slot's first `count` hosted members, `interval` seconds apart, until `World.calm`."""

    what: HostAction
    place: int
    group: str
    count: int = 1
    interval: float = 0.0
    shared: bool = False
    """Whether to use the member ids that are common to all slots."""
    size: int = 0
    """Extra bytes in each member's capabilities."""

    def __post_init__(self) -> None:
        if not 0 <= self.size <= MAX_PADDING:
            raise InvalidValue(f"'size' must be between 0 and {MAX_PADDING} bytes, got {self.size}")
        if not 1 <= self.count <= MAX_HOSTED:
            raise InvalidValue(
                f"'count' of hosted members must be between 1 and {MAX_HOSTED}, got {self.count}"
            )
        if not 0 <= self.interval <= MAX_WAIT:
            raise InvalidValue(f"'interval' must be between 0 and {MAX_WAIT:g} seconds, got {self.interval}")

    def take(self, world: World) -> None:
        slot = world.place(self.place, world.can_act)
        if slot is None:
            return
        simulation, process, calms = world.simulation, world.at(slot), world.calms

        def submit(number: int) -> None:
            if not process.is_up or process.paused or world.calms != calms:
                return
            member = f"hosted-{SHARED_MEMBER_ID if self.shared else slot}.{number}"
            serial = len(process.operations)
            value = encode_capabilities([serial, "x" * self.size] if self.size else serial)
            commands: dict[HostAction, Command] = {
                "join": Join(self.group, member, value, create=True),
                "update": Update(self.group, member, value),
                "leave": Leave(self.group, member, own=True),
            }
            simulation.tally[f"hosted {self.what}"] += 1
            simulation.submit(process, commands[self.what])

        for number in range(self.count):
            if delay := number * self.interval:
                simulation.after(delay, submit, number)
            else:
                submit(number)

    def places(self) -> Iterator[int]:
        yield self.place


@dataclass(frozen=True, slots=True)
class Expire(Step):
    """Remove all members of a slot's process, as the expiry of its lease does."""

    place: int

    def take(self, world: World) -> None:
        slot = world.place(self.place, world.can_act)
        if slot is not None:
            world.simulation.submit(world.at(slot), LeaveAll(None))

    def places(self) -> Iterator[int]:
        yield self.place


@dataclass(frozen=True, slots=True)
class Launch(Step):
    """Start an application, which joins a group once its coordinator has joined the cluster.

    Like a supervisor, this first kills any process that still runs in the slot.
    """

    place: int
    group: str
    seeds: tuple[int, ...] = (0,)

    def take(self, world: World) -> None:
        simulation = world.simulation
        if not world.is_free(self.place):
            simulation.crash(world.at(self.place))
        world.start(self.place, seeds=self.seeds)
        join = _join(self.group, f"member-{self.place}")
        _submit_when_open(simulation, world.at(self.place), join, simulation.now + JOIN_TIMEOUT)

    def places(self) -> Iterator[int]:
        yield from (self.place, *self.seeds)


def _join(group: str, member: str) -> Join:
    return Join(group, member, encode_capabilities(None), create=True)


def _submit_when_open(simulation: Simulation, process: Process, command: Command, give_up_at: float) -> None:
    if not process.is_up:
        return
    node = process.node
    if not process.paused and (node.joined or node.alone or simulation.now >= give_up_at):
        node.finish_startup()
        simulation.submit(process, command)
    else:
        simulation.after(STARTUP_POLL, _submit_when_open, simulation, process, command, give_up_at)


Ending = Literal["stop", "crash", "crash silent"]
ENDINGS: tuple[Ending, ...] = get_args(Ending)


@dataclass(frozen=True, slots=True)
class Replace(Step):
    """End a slot's process, and launch a successor at a new address, whose member id is its name."""

    place: int
    group: str
    how: Ending = "stop"

    def take(self, world: World) -> None:
        simulation = world.simulation
        if world.is_up(self.place):
            FAULTS["crash" if world.is_paused(self.place) else self.how].act(world, self.place, 0.0)
        world.start(self.place, elsewhere=True)
        process = world.at(self.place)
        simulation.tally["replace"] += 1
        join = _join(self.group, process.node.state.own.name)
        world.first_joins[process] = join
        _submit_when_open(simulation, process, join, simulation.now + JOIN_TIMEOUT)

    def places(self) -> Iterator[int]:
        yield self.place


@dataclass(frozen=True, slots=True)
class Suspend(Step):
    """Pause a slot's process with its clock stopped, until the fault `resume`."""

    place: int

    def take(self, world: World) -> None:
        if world.can_act(self.place):
            world.simulation.suspend(world.at(self.place))

    def places(self) -> Iterator[int]:
        yield self.place


ChurnKind = Literal["members", "groups", "empty groups"]
CHURNS: tuple[ChurnKind, ...] = get_args(ChurnKind)


@dataclass(frozen=True, slots=True)
class Churn(Step):
    """Change one new group after another, `rate` a second for `seconds`, while a slot is distant.

    With `members`, the groups exist beforehand and are joined. With `groups`, the join creates them.
    `empty groups` are created, and some are deleted again.
    """

    what: ChurnKind
    place: int
    rate: float
    seconds: float

    def __post_init__(self) -> None:
        if not (self.rate > 0 and 1 <= self.rate * self.seconds <= 10_000):
            raise InvalidValue(f"churn must have 1 to 10,000 changes, got {self.rate * self.seconds:g}")

    def take(self, world: World) -> None:
        simulation, host = world.simulation, world.host(self.place)
        processes = [process for slot, process in world.running.items() if world.can_act(slot)]
        if not processes:
            return
        world.did("churn", self.what)
        simulation.tally[f"churn of {self.what}"] += 1
        prefix = f"room-{simulation.tally['churn']}"
        groups = [f"{prefix}.{number}" for number in range(int(self.rate * self.seconds))]
        if self.what == "members":
            for group in groups:
                simulation.submit(processes[0], Create(group))
        simulation.medium.egress[host] = simulation.medium.ingress[host] = DISTANT
        simulation.advance(simulation.config.convergence_deadline)  # until the ack timeouts have adapted
        for number, group in enumerate(groups):
            process = simulation.random.choice(processes)
            if self.what != "empty groups":
                simulation.submit(process, _join(group, process.node.state.own.name))
            else:
                simulation.submit(process, Delete(groups[number // 4]) if number % 4 == 3 else Create(group))
            simulation.advance(simulation.random.uniform(0.5, 1.5) / self.rate)
        del simulation.medium.egress[host], simulation.medium.ingress[host]

    def places(self) -> Iterator[int]:
        yield self.place


@dataclass(frozen=True, slots=True)
class Clear(Step):
    """Remove every member that a node sees in a group, each through its own node if that is up."""

    place: int
    group: str
    at_home: bool = True
    """If false, the observing node removes all members itself."""

    def take(self, world: World) -> None:
        caller = world.place(self.place, world.can_act)
        if caller is None:
            return
        owners = {process.node.node_id: slot for slot, process in world.running.items()}
        for member, record in list(world.at(caller).node.state.views[self.group].items()):
            owner = owners.get(record.node_id, caller)
            slot = owner if self.at_home and world.can_act(owner) else caller
            world.simulation.submit(world.at(slot), Leave(self.group, member))

    def places(self) -> Iterator[int]:
        yield self.place


@dataclass(frozen=True, slots=True)
class Ask(Step):
    """Make `count` calls of `ask`, `interval` seconds apart, until `World.calm`.

    If the slot sees no members in the group, this falls back to another slot or group.
    """

    place: int
    group: str
    handler: str = "prompt"
    """The behaviour of the recipients' handlers."""
    timeout: float = 5.0
    count: int = 1
    interval: float = 0.0
    to: tuple[int, ...] = ()
    """Indices into the sorted members and one non-member, which wrap around. By default, all members."""
    size: int = 0
    """The minimum size of each request's value and of each reply, in bytes."""
    first: int = 0
    """Finish each call after this many values. By default, wait for all."""

    def __post_init__(self) -> None:
        if self.handler not in (*HANDLERS, MIXED):
            raise InvalidValue(
                f"unknown handler {self.handler!r}; choose from {', '.join(HANDLERS)}, {MIXED}"
            )
        limits = {
            "timeout": (0, MAX_WAIT),
            "count": (1, 10_000),
            "first": (0, 10_000),
            "interval": (0, MAX_WAIT),
            "size": (0, MAX_MESSAGE - len(encode_name(self.group)) - len(self.handler)),
        }
        for name, (least, most) in limits.items():
            if not least <= (value := getattr(self, name)) <= most:
                raise InvalidValue(f"{name!r} of an ask must be between {least} and {most:g}, got {value}")

    def take(self, world: World) -> None:
        def sees_members(slot: int) -> bool:
            return world.can_act(slot) and any(world.at(slot).node.state.views[name] for name in world.groups)

        slot = world.place(self.place, sees_members)
        if slot is None:
            return
        process = world.at(slot)
        group = world.group(self.group, lambda name: bool(process.node.state.views[name]))
        self._ask(world, process, group, world.calms)
        for number in range(1, self.count):
            world.simulation.after(number * self.interval, self._ask, world, process, group, world.calms)

    def _ask(self, world: World, process: Process, group: str, calms: int) -> None:
        can_act = process.is_up and not process.paused and world.calms == calms
        if can_act and exists(epoch_of(process.node.state.replica, group)):
            members = [*sorted(process.node.state.views[group]), "non-member"]
            to = [members[index % len(members)] for index in self.to] or None
            world.applications.ask(
                process, group, self.handler, self.timeout, to, self.size, first=self.first
            )

    def places(self) -> Iterator[int]:
        yield self.place


@dataclass(frozen=True, slots=True)
class Fault(Step):
    """Inject or clear a process or clock fault."""

    what: str
    place: int
    amount: float = 0.0

    def __post_init__(self) -> None:
        if self.what not in FAULTS:
            raise InvalidValue(f"unknown fault {self.what!r}; choose from {', '.join(FAULTS)}")
        amount = FAULTS[self.what].amount
        if amount is None and self.amount:
            raise InvalidValue(f"fault {self.what!r} takes no amount, but got {self.amount}; omit it")
        if amount is not None and not amount.least <= self.amount <= amount.most:
            raise InvalidValue(
                f"amount of fault {self.what!r} must be between {amount.least:g} and {amount.most:g} "
                f"({amount.unit}), got {self.amount}"
            )

    def take(self, world: World) -> None:
        kind = FAULTS[self.what]
        slot = world.place(self.place, lambda candidate: kind.is_applicable(world, candidate))
        if slot is not None:
            kind.act(world, slot, self.amount)

    def places(self) -> Iterator[int]:
        yield self.place


@dataclass(frozen=True, slots=True)
class Cut(Step):
    """Block traffic from one slot to another, and in the reverse direction if `both`."""

    source: int
    target: int
    both: bool = False

    def __post_init__(self) -> None:
        if self.source == self.target:
            raise InvalidValue(
                f"cannot cut the link from slot {self.source} to itself; specify two different slots"
            )

    def take(self, world: World) -> None:
        world.cut(self.source, self.target, both=self.both)

    def places(self) -> Iterator[int]:
        yield from (self.source, self.target)


@dataclass(frozen=True, slots=True)
class Partition(Step):
    """Block traffic between these sets of slots. Unlisted slots form one more side."""

    sides: tuple[tuple[int, ...], ...]

    def __post_init__(self) -> None:
        flat = list(self.places())
        if not flat or len(flat) != len(set(flat)):
            raise InvalidValue(f"'sides' must contain at least one slot and no duplicates, got {self.sides}")

    def take(self, world: World) -> None:
        world.partition(self.sides)

    def places(self) -> Iterator[int]:
        for side in self.sides:
            yield from side


@dataclass(frozen=True, slots=True)
class Heal(Step):
    """Heal all cuts and partitions."""

    def take(self, world: World) -> None:
        world.mend()


@dataclass(frozen=True, slots=True)
class Calm(Step):
    """Clear all faults, without restarting crashed processes or correcting clocks."""

    def take(self, world: World) -> None:
        world.did("calm")
        world.calm()


@dataclass(frozen=True, slots=True)
class Weather(Step):
    """Set the latency, loss and other conditions of all links."""

    line: Line = Line()

    def take(self, world: World) -> None:
        world.did(f"latency {type(self.line.latency).__name__.lower()}", str(self.line))
        world.simulation.medium.line = self.line


@dataclass(frozen=True, slots=True)
class Within(Step):
    """Set the conditions of the links within a set of slots, such as a zone, regardless of `Weather`."""

    slots: tuple[int, ...]
    line: Line = Line()

    def take(self, world: World) -> None:
        world.did("condition within", f"{list(self.slots)} {self.line}")
        links = permutations(map(world.host, self.slots), 2)
        world.simulation.medium.between.update(dict.fromkeys(links, self.line))

    def places(self) -> Iterator[int]:
        yield from self.slots


Where = Literal["egress", "ingress"]


@dataclass(frozen=True, slots=True)
class Condition(Step):
    """Set the conditions of one slot's outgoing (`egress`) or incoming (`ingress`) traffic."""

    where: Where
    place: int
    line: Line = Line()

    def take(self, world: World) -> None:
        host = world.host(self.place)
        world.did(f"condition of {self.where}", f"{host} {self.line}")
        getattr(world.simulation.medium, self.where)[host] = self.line

    def places(self) -> Iterator[int]:
        yield self.place


@dataclass(frozen=True, slots=True)
class InFlight(Step):
    """Drop or duplicate the next `count` datagrams that are due to arrive."""

    what: Literal["lose", "repeat"]
    count: int

    def __post_init__(self) -> None:
        if not 1 <= self.count <= 10_000:
            raise InvalidValue(
                f"number of datagrams in flight must be between 1 and 10,000, got {self.count}"
            )

    def take(self, world: World) -> None:
        simulation = world.simulation
        act = simulation.lose_in_flight if self.what == "lose" else simulation.repeat_in_flight
        act(self.count)


@dataclass(frozen=True, slots=True)
class Attack(Step):
    """Inject `count` datagrams within `seconds`. This is a no-op until the attacker has captured some."""

    what: str
    count: int
    seconds: float = 0.0

    def __post_init__(self) -> None:
        if self.what not in ATTACKS:
            raise InvalidValue(f"unknown attack {self.what!r}; choose from {', '.join(ATTACKS)}")
        if not 1 <= self.count <= 10_000:
            raise InvalidValue(f"attack count must be between 1 and 10,000, got {self.count}")
        if not 0 <= self.seconds <= 3600:
            raise InvalidValue(f"attack duration must be between 0 and 3600 seconds, got {self.seconds}")

    def take(self, world: World) -> None:
        world.attacker.inject(self.what, self.count, self.seconds)


STEPS: dict[str, type[Step]] = {
    cls.__name__.lower(): cls
    for cls in (
        Wait,
        Operate,
        Host,
        Expire,
        Launch,
        Replace,
        Suspend,
        Churn,
        Clear,
        Ask,
        Fault,
        Cut,
        Partition,
        Heal,
        Calm,
        Weather,
        Within,
        Condition,
        InFlight,
        Attack,
    )
}
"""All step types, by their name in JSON."""
