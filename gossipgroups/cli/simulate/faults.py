"""Resolves the faults of a scenario: which nodes each one affects, and when."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from heapq import heapify, heappop, heappush
from math import inf

from gossipgroups.cli.simulate import values
from gossipgroups.cli.simulate.scenario import DOWN, OF_LINKS, Kind, Outage, Phase, node_name
from gossipgroups.errors import InvalidValue
from gossipgroups.settings.parsing import quoted, suggestion

MAX_NODES = 1000
OUTAGES: dict[str, Kind] = {
    "kill": "kill",
    "power_off": "power_off",
    "stop": "stop",
    "pause": "pause",
    "busy": "busy",
    "cut": "cut",
    "lossy": "lossy",
    "restart": "stop",
    "add": "absent",
}
"""The kind of outage that each fault causes."""
RESTART_DOWNTIME, RESTART_GAP = 2.0, 3.0
"""Default seconds for which a rolling restart stops a node, and then waits before it stops the next."""
MIN_DURATION = 0.001
RESERVED = re.compile(r"all|[0-9.]+ *%?|node-?([0-9]{1,9})(?:-(?:node-?)?([0-9]{1,9}))?", re.IGNORECASE)
"""Targets other than zones. The groups are the bounds of a range of nodes."""


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault as the user wrote it."""

    action: str
    targets: tuple[str, ...]
    at: float | None
    duration: float
    every: float
    batch: int
    loss: float = 0.0

    @staticmethod
    def known_keys(table: Mapping[str, object]) -> tuple[str, ...]:
        """Return the keys that a `[[fault]]` table may have. Elsewhere, `loss` is a misplaced setting."""
        keys = (*OUTAGES, "at", "for", "every", "batch")
        return (*keys, "loss") if "lossy" in table else keys

    @classmethod
    def parse(cls, table: Mapping[str, object]) -> Fault:
        """Parse one `[[fault]]` table. Raises `InvalidValue`."""
        action = cls._find_action(table)
        _check_keys_of(action, table)
        duration = RESTART_DOWNTIME if action == "restart" else inf
        if "for" in table:
            duration = values.seconds(table["for"], "'for'")
        if duration < MIN_DURATION:
            raise InvalidValue(f"'for' must be at least 1ms, got {quoted(table['for'])}")
        targets = values.words(table[action], action)
        if action == "add":
            targets = [str(values.count(table[action], action, MAX_NODES))]
        return cls(
            action,
            tuple(targets),
            at=values.seconds(table["at"], "'at'") if "at" in table else None,
            duration=duration,
            every=values.seconds(table["every"], "'every'") if "every" in table else duration + RESTART_GAP,
            batch=values.count(table.get("batch", 1), "'batch'", MAX_NODES),
            loss=values.fraction(table.get("loss", 0), "the loss"),
        )

    @classmethod
    def _find_action(cls, table: Mapping[str, object]) -> str:
        """Return the one key that names a kind of fault, after checking that all keys are known."""
        actions = [key for key in table if key in OUTAGES]
        known = cls.known_keys(table)
        first_unknown = next((key for key in table if key not in known), "")
        is_misspelt = bool(values.suggest_key(first_unknown, OUTAGES))  # `check_keys` then suggests the kind
        if not actions and not is_misspelt:
            raise InvalidValue(
                f"it names no kind of fault; add one of {', '.join(OUTAGES)} with the affected nodes as its "
                'value, as in kill = 2 or cut = "zone1"'
            )
        values.check_keys(table, known)
        if len(actions) != 1:
            raise InvalidValue(f"expected exactly one of {', '.join(OUTAGES)}, got {len(actions)}")
        return actions[0]

    @property
    def added(self) -> int:
        """The number of new nodes."""
        return int(self.targets[0]) if self.action == "add" else 0

    @property
    def title(self) -> str:
        """A description for the summary."""
        target = ", ".join(self.targets)
        if target.isdecimal():
            target += " node" if int(target) == 1 else " nodes"
        if self.action == "restart":
            return f"restart {target}, {self.batch} every {self.every:g} s, each down for {self.duration:g} s"
        length = f" for {self.duration:g} s" if self.duration < inf else ""
        if self.action == "lossy":
            return f"lose {100 * self.loss:g}% of the packets of {target}{length}"
        return f"{self.action.replace('_', ' ')} {target}{length}"


def _check_keys_of(action: str, table: Mapping[str, object]) -> None:
    """Raise `InvalidValue` if a fault has a key of another kind of fault, or lacks one of its own."""
    is_applicable = {"for": action != "add", "every": action == "restart", "batch": action == "restart"}
    for key, applies in is_applicable.items():
        if key in table and not applies:
            raise InvalidValue(f"{action} does not take {key!r}; remove it")
    if action == "lossy" and "loss" not in table:
        raise InvalidValue('lossy needs a loss rate; add loss = "30%", or as a flag write --lossy zone3=30%')


_Plan = dict[int, tuple[float, float]]
"""The start and end of one fault's outage, by slot."""


def _conflict(slot: int, until: float) -> InvalidValue:
    fix = f"start this one at {until:g}s or later" if until < inf else "give that fault a duration"
    return InvalidValue(f"an earlier fault still affects {node_name(slot)}; {fix}, or choose other nodes")


def _phase(fault: Fault, at: float, plan: _Plan) -> Phase:
    batches: dict[tuple[float, float], list[int]] = {}
    for slot, times in plan.items():
        batches.setdefault(times, []).append(slot)
    kind = OUTAGES[fault.action]
    outages = (Outage(kind, frozenset(slots), *times, fault.loss) for times, slots in batches.items())
    return Phase(fault.title, at, tuple(outages))


class Resolver:
    """Turns faults into phases. It works in time order, because targets depend on earlier faults."""

    def __init__(self, nodes: int, slots: int, zones: Sequence[str]) -> None:
        self._slots = slots
        self._zones = {zone.lower(): index for index, zone in enumerate(zones)}
        self._free_at = [0.0] * nodes
        """For each node started so far, the end of its last outage, except for links and rolling restarts."""
        self._restarts: dict[int, _Plan] = {}
        """For each node, the plan of its last rolling restart, which later faults can still change."""
        self._removed: set[int] = set()

    def resolve(self, faults: Sequence[Fault], first_at: float, gap: float) -> list[Phase]:
        """Return the phases. A fault without a time starts `gap` seconds after its predecessor ends."""
        due = [(fault.at, index) for index, fault in enumerate(faults) if fault.at is not None]
        if faults and faults[0].at is None:
            due.append((first_at, 0))
        heapify(due)
        plans = []
        while due:
            at, index = heappop(due)
            fault = faults[index]
            try:
                plans.append((fault, at, self._plan(fault, at)))
            except InvalidValue as error:
                raise InvalidValue(f"cannot {fault.title} at {at:g} s: {error}") from None
            if index + 1 < len(faults) and faults[index + 1].at is None:
                heappush(due, (_phase(*plans[-1]).end + gap, index + 1))
        return [_phase(*plan) for plan in plans]

    def _plan(self, fault: Fault, at: float) -> _Plan:
        if fault.added:
            first = len(self._free_at)
            self._free_at += [at] * fault.added
            return dict.fromkeys(range(first, len(self._free_at)), (-inf, at))
        slots, end = self._select(fault, at), round(at + fault.duration, 6)
        if fault.action == "restart":
            return self._plan_restart(fault, at, slots)
        if OUTAGES[fault.action] not in OF_LINKS:
            slots = self._occupy(slots, OUTAGES[fault.action], at, end)
        return dict.fromkeys(slots, (at, end))

    def _plan_restart(self, fault: Fault, at: float, slots: list[int]) -> _Plan:
        """Plan a rolling restart. It skips the nodes that another fault affects when their turn comes."""
        plan: _Plan = {}
        for position, slot in enumerate(slots):
            _, restarted = self._restart_of(slot)
            if restarted > at:
                raise _conflict(slot, restarted)
            number = position // fault.batch
            start = round(at + number * fault.every, 6) if number else at
            if self._free_at[slot] <= start:
                plan[slot] = (start, round(start + fault.duration, 6))
                self._restarts[slot] = plan
        if not plan:
            raise _conflict(slots[0], self._free_at[slots[0]])
        return plan

    def _restart_of(self, slot: int) -> tuple[float, float]:
        return self._restarts.get(slot, {}).get(slot, (-inf, -inf))

    def _occupy(self, slots: list[int], kind: Kind, at: float, end: float) -> list[int]:
        """Reserve nodes for an outage, which overrides a rolling restart. Return those it hits."""
        occupied = []
        for slot in slots:
            if self._free_at[slot] > at:
                raise _conflict(slot, self._free_at[slot])
            stopped, restarted = self._restart_of(slot)
            if stopped < at < restarted:
                if kind not in DOWN:
                    continue  # there is no process to suspend
                self._restarts[slot][slot] = (stopped, at)
            elif at <= stopped < end:
                del self._restarts[slot][slot]
            self._free_at[slot] = end
            occupied.append(slot)
        if not occupied:
            _, restarted = self._restart_of(slots[0])
            raise _conflict(slots[0], restarted)
        if kind in DOWN and end == inf:
            self._removed.update(occupied)
        return occupied

    def _select(self, fault: Fault, at: float) -> list[int]:
        present = {slot for slot in range(len(self._free_at)) if slot not in self._removed}
        is_of_links = OUTAGES[fault.action] in OF_LINKS
        free = sorted(slot for slot in present if is_of_links or self._is_free(slot, at))
        selected = set().union(*(self._match(target, present, free) for target in fault.targets))
        if not selected & present:
            raise InvalidValue("none of these nodes is running")
        if fault.action == "cut" and present <= selected:
            raise InvalidValue("no node would be on the other side; cut fewer nodes, or use more zones")
        if is_of_links:
            # It also affects the nodes that are added to a zone meanwhile.
            return sorted(selected)
        return sorted(selected & present)

    def _is_free(self, slot: int, at: float) -> bool:
        stopped, restarted = self._restart_of(slot)
        return self._free_at[slot] <= at and not stopped < at < restarted

    def _match(self, target: str, present: set[int], free: list[int]) -> set[int]:
        if target.lower() in self._zones:
            return set(range(self._zones[target.lower()], self._slots, len(self._zones)))
        match = RESERVED.fullmatch(target)
        if match is None:
            raise InvalidValue(
                f"unknown target {quoted(target)}{suggestion(target, [*self._zones, 'all'])}; use a zone "
                f"({', '.join(self._zones)}), node7, node1-5, a count, a percentage or all"
            )
        if target.lower() == "all":
            return present
        if match[1]:
            first, last = int(match[1]), int(match[2] or match[1])
            if not 1 <= first <= last <= len(self._free_at):
                raise InvalidValue(f"the nodes are node1 to node{len(self._free_at)}, got {quoted(target)}")
            return set(range(first - 1, last))
        if not free:
            return set()
        if target.endswith("%") or "." in target:
            wanted = max(1, round(values.fraction(target, "the target") * len(present)))
            target = str(wanted if values.fraction(target, "the target") else 0)
        # The highest numbers are spread evenly over the zones, and include the seed nodes last.
        return set(free[-values.count(target, "the number of nodes", len(free)) :])
