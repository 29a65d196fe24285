"""Draws random steps, during which only safety is promised."""

from collections.abc import Iterator, Sequence
from itertools import permutations
from random import Random

from sims.jobs.fleet.cases import SEEDS, Wait
from sims.jobs.network.cases import (
    Call,
    Cancel,
    Cut,
    End,
    Loss,
    NetworkCase,
    Plug,
    Reload,
    Resolve,
    Split,
    Stall,
    Start,
    Step,
    Unplug,
)
from sims.jobs.network.resolvers import ERRORS, MULTICAST

NEW_HOSTS = "xyzuvwfghijk"
SHORTEST_HOLD, LONGEST_HOLD = 0.06, 4.95

_FAULTS = {"split": 5, "heal": 1, "cut": 2, "reload": 1, "loss": 1, "stop": 1, "crash": 1, "vanish": 1}
_WEIGHTS = {
    "regrouping": {"split": 5, "heal": 1},
    "faults": _FAULTS | {"stall": 1, "call": 1, "cancel": 1},
    "starts": _FAULTS
    | {"stall": 1, "call": 1, "cancel": 1, "restart": 4, "start": 3, "replace": 2, "mass": 2},
    "restarts": _FAULTS | {"split": 3, "stall": 1, "call": 1, "restart": 2, "start": 1, "mass": 14},
    "calls": _FAULTS | {"split": 2, "stall": 1, "call": 14, "cancel": 3, "restart": 2, "start": 1},
    "addresses": _FAULTS | {"split": 2, "restart": 2, "unplug": 6, "plug": 3, "move": 2, "reboot": 4},
    "names": _FAULTS | {"split": 2, "restart": 4, "start": 1, "mass": 4, "resolver": 4, "reboot": 1},
}
_FAULTS_BETWEEN_HOSTS = ("split", "cut", "reload")
"""How often each scenario draws each kind of step."""


def workers_of(slots: Sequence[str]) -> list[str]:
    return [slot for slot in slots if slot not in SEEDS]


def draw_sides(rng: Random, hosts: str) -> tuple[str, ...]:
    order = "".join(rng.sample(hosts, len(hosts)))
    size = rng.randint(1, len(order) - 1)
    return (order[:size], order[size]) if rng.random() < 0.25 else (order[:size],)


def draw_firewall(rng: Random) -> str:
    return rng.choice(["drop"] * 4 + ["reject", "reset"])


def draw_stalls(rng: Random, hosts: str) -> Iterator[Stall]:
    """Make some of these hosts busy. The scale is logarithmic, because short stalls differ from long ones."""
    for host in rng.sample(hosts, rng.randint(1, len(hosts))):
        hold = SHORTEST_HOLD * (LONGEST_HOLD / SHORTEST_HOLD) ** rng.random()
        yield Stall(host, round(hold, 2), rng.choice([0.005, 0.02, 0.05, 0.3]))


class Storm:
    """Follows which processes are up, so that each step is possible."""

    def __init__(self, rng: Random, case: NetworkCase, scenario: str) -> None:
        self._rng, self._case, self._scenario = rng, case, scenario
        self._up, self._hosts = list(case.hosts), case.machines
        self._replaced = ""
        self._listed = case.seeds
        self._sides: tuple[str, ...] = ()
        self._unplugged: list[str] = []
        self._moves_left = max(1, len(self._hosts) - 1)
        """Each old address may keep a vote, and the hosts must still outvote them."""

    def draw_cold_start(self) -> Iterator[Step]:
        """Start the first processes in any order, although hosts are off or lack an address or names."""
        rng = self._rng
        if self._scenario == "names":
            yield self._draw_resolver()
        else:
            self._unplugged = rng.sample(self._hosts, rng.randint(1, len(self._hosts)))
            yield from map(Unplug, self._unplugged)
        off = rng.sample(self._hosts, rng.randrange(len(self._hosts))) if rng.random() < 0.3 else []
        self._up = [slot for slot in self._up if slot.lower() not in off]
        yield from map(Start, rng.sample(self._up, len(self._up)))
        yield Wait(round(rng.choice([2, 10, 30]) * self._case.config.probe_period, 2))

    def draw(self) -> Iterator[Step]:
        rng, weights = self._rng, _WEIGHTS[self._scenario]
        begins_with_split = self._scenario not in ("addresses", "names")
        if rng.random() < 0.25:
            yield from draw_stalls(rng, self._hosts)
        if self._scenario == "calls" and rng.random() < 0.8:
            yield from (Cancel(self._case.hosts if rng.random() < 0.7 else self._draw_slots()), Wait(15))
        for number in range(rng.randint(3, 6)):
            [kind] = rng.choices(list(weights), list(weights.values()))
            if number == 0 and begins_with_split and rng.random() < 0.7:
                kind = "split"
            if len(self._hosts) > 1 or kind not in _FAULTS_BETWEEN_HOSTS:
                yield from self._draw_step(kind)
            long_waits = [80] * 3 if self._scenario == "calls" else [80] * (rng.random() < 0.3)
            periods = rng.choice([0.01, 0.3, 1, 2, 5, 10, 14, 17, 25, 30, 30, *long_waits])
            yield Wait(round(periods * rng.uniform(0.9, 1.1) * self._case.config.probe_period, 2))

    def _draw_step(self, kind: str) -> Iterator[Step]:
        rng = self._rng
        slot = rng.choice(self._up)
        match kind:
            case "split":
                yield self._split()
            case "heal":
                self._sides = ()
                yield from (Split(), Loss(0))
            case "cut":
                yield self._draw_cut()
            case "reload":
                yield Reload(slot.lower(), rng.choice([0.05, 0.3, 1, 3]), rng.choice(["reject", "reset"]))
            case "loss":
                yield Loss(rng.choice([0.05, 0.2, 0.4]))
            case "stall":
                yield from draw_stalls(rng, slot.lower())
            case "call":
                yield Call(self._draw_slots())
            case "cancel":
                yield Cancel(self._draw_slots())
            case "restart":
                yield from (End(slot, rng.choice(["stop", "crash"])), Start(slot, rng.random() < 0.85))
            case "mass":
                yield from self._restart_hosts()
            case "start":
                second = "".join(workers_of(self._hosts)).upper()
                spare = [one for one in self._case.hosts + second + NEW_HOSTS[:3] if one not in self._up]
                usable = [one for one in spare if one.lower() not in self._replaced]
                yield self._start(rng.choice(usable or [self._new_host()]))
            case "replace":
                yield from self._replace(slot.lower())
            case "stop" | "crash" | "vanish":
                yield from self._end(slot, kind)
            case _:
                yield from self._draw_host_step(kind, slot.lower())

    def _draw_host_step(self, kind: str, host: str) -> Iterator[Step]:
        rng = self._rng
        match kind:
            case "unplug":
                yield self._unplug(host)
                yield Wait(round(rng.choice([0, 10, 30]) * self._case.config.probe_period, 2))
            case "plug":
                unplugged, self._unplugged = self._unplugged, []
                yield from (self._plug(one, 0.3) for one in unplugged)
            case "move":
                yield self._plug(host, 1)
            case "reboot":
                slots = "".join(slot for slot in self._up if slot.lower() == host)
                yield from (End(slots, rng.choice(["stop", "crash", "vanish"])), Wait(rng.choice([0, 5, 35])))
                yield self._unplug(host) if rng.random() < 0.4 else self._plug(host, 0.7)
                yield from map(Start, slots)
            case "resolver":
                yield self._draw_resolver() if rng.random() < 0.7 else Resolve(self._hosts)

    def _unplug(self, host: str) -> Unplug:
        if host not in self._unplugged:
            self._unplugged.append(host)
        return Unplug(host)

    def _plug(self, host: str, share_of_moves: float) -> Plug:
        self._unplugged = [one for one in self._unplugged if one != host]
        if self._moves_left and self._rng.random() < share_of_moves:
            self._moves_left -= 1
            return Plug(host, is_new_address=True)
        return Plug(host)

    def _draw_resolver(self) -> Resolve:
        """Some or all hosts fail to resolve some or all names. A service has only one."""
        rng, hosts = self._rng, self._hosts
        askers = hosts if rng.random() < 0.5 else "".join(rng.sample(hosts, rng.randint(1, len(hosts))))
        if self._case.naming == "service":
            return Resolve(askers, rng.choice(ERRORS))
        names = "" if rng.random() < 0.6 else "".join(rng.sample(hosts, rng.randint(1, len(hosts))))
        return Resolve(askers, rng.choice([*ERRORS, "unknown", MULTICAST]), names)

    def _split(self) -> Split:
        self._sides = draw_sides(self._rng, self._hosts) if len(self._hosts) > 1 else ()
        return Split(self._sides, draw_firewall(self._rng))

    def _restart_hosts(self) -> Iterator[Step]:
        """End all processes of some listed hosts, of one side, or of the cluster. Most start again."""
        rng = self._rng
        listed = "".join(rng.sample(self._listed, rng.randint(1, len(self._listed))))
        hosts = rng.choice([listed, listed, self._listed, self._hosts, *self._sides * 2])
        if not (slots := [slot for slot in self._up if slot.lower() in hosts]):
            return
        if rng.random() < 0.2:  # the others then still hold their leases
            yield self._split()
        self._up = [slot for slot in self._up if slot not in slots]
        yield End("".join(slots), rng.choice(["stop", "crash", "crash", "vanish"]))
        if rng.random() < 0.15:
            yield self._split()
        yield Wait(rng.choice([0, 0, 0.5, 5, 35]))
        count = len(slots) if rng.random() < 0.75 else rng.randint(1, len(slots))
        for slot in rng.sample(slots, count):
            yield self._start(slot)
            if rng.random() < 0.2:
                yield Wait(rng.choice([0.3, 2, 4]))

    def _draw_cut(self) -> Cut:
        rng = self._rng
        links = ["".join(pair) for pair in permutations(self._hosts, 2)]
        pairs = rng.sample(links, rng.randint(1, len(self._hosts)))
        if rng.random() < 0.5:
            pairs += [pair[::-1] for pair in pairs]
        return Cut(tuple(pairs), draw_firewall(rng))

    def _draw_slots(self) -> str:
        return "".join(self._rng.sample(self._up, self._rng.randint(1, len(self._up))))

    def _new_host(self) -> str:
        return next(host for host in NEW_HOSTS if host not in self._hosts)

    def _start(self, slot: str, replaces: str = "") -> Start:
        self._up.append(slot)
        if slot.lower() not in self._hosts:
            self._hosts += slot.lower()
        return Start(slot, self._rng.random() < 0.85, replaces)

    def _end(self, slot: str, how: str) -> list[Step]:
        """End a process or its machine, unless none would be left."""
        rest = [one for one in self._up if (one.lower() != slot.lower() if how == "vanish" else one != slot)]
        if not rest:
            return []
        self._up = rest
        return [End(slot, how)]

    def _replace(self, host: str) -> Iterator[Step]:
        if host not in SEEDS and (ending := self._end(host, "vanish")):
            self._replaced += host
            successor = self._new_host()
            self._listed = self._listed.replace(host, successor)
            yield from (*ending, Wait(self._rng.choice([0, 5, 20])), self._start(successor, host))
