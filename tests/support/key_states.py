"""Enumerates the states of a key rotation, plays each, and checks it against this specification.

Two processes are *linked* if both can use a common key. A process can use the keys of its ring, except that
`plain` behind another key counts only if the process has had a peer without keys ever since it got that ring.

| clause    | requirement |
|-----------|-------------|
| `start`   | A process that is linked to a running seed starts. |
| `whole`   | Linked processes never declare each other dead. |
| `views`   | Each process ends up seeing exactly those that a chain of links leads to. |
| `change`  | A change to a group converges, whichever process makes it. |
| `secrecy` | No datagram uses a key outside its sender's ring, or plaintext that its sender cannot use. |
| `best`    | Once the views are settled, each datagram uses the earliest key that both sides can use. |
| `shown`   | A register lists exactly the ring, beginning with the last key that a peer needs. |
| `removal` | No link depends on a key that no register shows as being in use. |
| `named`   | A process names exactly the live peers that lack its first key. |

`views` depends on the rings alone, so neither the order of the steps nor a visitor can affect the result.
"""

from itertools import combinations_with_replacement
from math import inf
from typing import NamedTuple

from gossipgroups.protocol.key_choice import WAIT_SECONDS
from tests.support.key_cluster import KeyCluster, Run

PLANS = {
    "rotate": ("o", "on", "no", "n"),
    "enable": ("-", "pn", "np", "n"),
    "disable": ("n", "np", "pn", "-"),
    # The next rotation begins before the last step of the previous one.
    "rotate twice": ("o", "no", "nox", "xno", "x"),
    "enable and rotate": ("-", "pn", "npx", "xnp", "x"),
}
"""The ring after each step, as in `key_cluster.py`."""
VISITOR = "visitor"
RELOAD_SECONDS = 0.5
"""The longest interval between two hosts' reloads of their key files."""
SETTLE_SECONDS = 60.0
"""Bounds a split or a merge. A node without healthy peers takes about 25 s to declare a peer dead."""
WATCH_SECONDS = 4.0
"""For how long settled views must last. Among four nodes, each probes every peer meanwhile."""


class Scenario(NamedTuple):
    """The hosts take their steps, and then something happens."""

    plan: str
    steps: tuple[int, ...]
    """How many steps each host takes, in ascending order."""
    action: str
    """`stay` or `visit` starts another process, which `visit` stops after 50 ms. `restart` restarts a host.
    `complete` and `roll back` bring all hosts to the last or the first ring, and `nothing` waits.
    """
    step: int | None = None
    """The step of the visitor, or of the host that restarts."""

    def __str__(self):
        rings = PLANS[self.plan]
        subject = "" if self.step is None else f" {rings[self.step]}"
        return f"{self.plan}: {' '.join(rings[step] for step in self.steps)}, then {self.action}{subject}"

    @property
    def is_reachable(self):
        """Whether all processes are at most one step apart, except for one that is stuck behind them."""
        steps = sorted([*self.steps, self.step] if self.action in ("stay", "visit") else self.steps)
        return steps[-1] - steps[1] <= 1


def reachable_scenarios(plan, size):
    """Return what an operator can cause among `size` hosts."""
    all_steps, found = range(len(PLANS[plan])), []
    for steps in combinations_with_replacement(all_steps, size):
        actions = ["nothing", "complete", "roll back"] if steps[0] < steps[-1] else ["nothing"]
        found += [Scenario(plan, steps, action) for action in actions]
        found += [Scenario(plan, steps, "restart", step) for step in sorted(set(steps))]
        found += [Scenario(plan, steps, action, step) for action in ("stay", "visit") for step in all_steps]
    return [scenario for scenario in found if scenario.is_reachable]


def scenario_of(plan, rings, action, ring=None):
    """Return a scenario by its rings, such as `scenario_of("rotate", "o no no", "stay", "n")`."""
    step_of = PLANS[plan].index
    return Scenario(plan, tuple(map(step_of, rings.split())), action, ring and step_of(ring))


def violations(scenario, **options):
    """Play a scenario, and return an example for each clause that it violates."""
    play = Play(scenario, **options)
    play.take_steps()
    play.act()
    play.judge()
    return play.violations


class Play:
    """One scenario's cluster, and what the specification says about it.

    With `restarts`, each step restarts a host, as with `env:NAME`. With `has_sole_seed`, the only seed is the
    host that is furthest ahead.
    """

    def __init__(self, scenario, *, restarts=False, has_sole_seed=False, seed=1):
        self.scenario, self.rings, self.restarts = scenario, PLANS[scenario.plan], restarts
        self.hosts = [f"h{number}" for number in range(len(scenario.steps))]
        seeds = self.hosts[-1:] if has_sole_seed else self.hosts
        self.cluster = KeyCluster([*self.hosts, VISITOR], seeds=seeds, seed=seed)
        self.cluster.on_datagram = self._check_datagram
        self.cluster.on_death = self._check_death
        self.running = self.cluster.running
        self.violations = {}
        self._step_of = {}
        self._keyless_until = -inf
        """Until when a process without keys was running, or might have been restarting."""
        self._may_keep_plain = set()
        """The runs that got their ring before `_keyless_until`."""
        self._must_keep_plain = set()
        """Those of them that certainly had a peer without keys then."""
        self._strays = set()
        """The hosts that the visitor cannot find, because no seed knows them."""
        self._is_settled = False

    # The operator.

    def take_steps(self):
        first, *_, last = steps = self.scenario.steps
        for host in reversed(self.hosts):  # a sole seed comes first
            self._start(host, first)
        for step in range(first + 1, last + 1):
            self._move([host for host, taken in zip(self.hosts, steps, strict=True) if taken >= step], step)
        self._settle()

    def act(self):
        _, steps, action, step = self.scenario
        if action in ("stay", "visit"):
            seeds = [run for host, run in self.running.items() if host in self.cluster.seeds]
            self._strays = set(self.running).difference(*(seed.view for seed in seeds))
            self._start(VISITOR, step)
        if action == "visit":
            self.cluster.sleep(0.05)
            self._stop(VISITOR)
        elif action == "restart":
            host = max(host for host in self.hosts if self._step_of[host] == step)
            self._stop(host)
            self.cluster.sleep(1)
            self._start(host, step)
        elif action == "complete":
            for later in range(steps[0] + 1, len(self.rings)):
                self._move([host for host in self.hosts if self._step_of[host] < later], later)
        elif action == "roll back":
            for earlier in reversed(range(steps[-1])):
                self._move([host for host in self.hosts if self._step_of[host] > earlier], earlier)
        if action in ("complete", "roll back"):
            for host in sorted(set(self.hosts) - set(self.running)):  # a supervisor repeats a failed start
                self._start(host, self._step_of[host])

    def _move(self, hosts, step):
        """Give hosts the ring of a step, in turn. Gaining or losing the key file takes a restart."""
        for host in hosts:
            run, ring = self.running.get(host), self.rings[step]
            if self.restarts or run is None or "-" in (run.ring, ring):
                self._stop(host)
                self._start(host, step)
            else:
                self._reload(run, step)
            self.cluster.sleep(self.cluster.simulation.random.uniform(0, RELOAD_SECONDS))
        self.cluster.sleep(RELOAD_SECONDS)

    def _start(self, host, step):
        ring, others = self.rings[step], list(self.running.values())
        self._step_of[host] = step
        if ring == "-":
            self._keyless_until = inf
        starter = Run(host, ring)
        is_linked = any(self._must_link(seed, starter) for seed in others if seed.host in self.cluster.seeds)
        has_started = self.cluster.start(host, ring)
        self._note_keyless()
        if not has_started:
            self._require("start", not is_linked, f"{starter} cannot join {others}")
            return
        run = self.running[host]
        # Otherwise the start may end before it has heard of the host without keys.
        all_use_plain = all("p" in self._certain_keys(other) for other in others)
        self._note_ring(run, had_plain=all_use_plain)

    def _reload(self, run, step):
        self._step_of[run.host] = step
        self._note_ring(run, had_plain="p" in self._certain_keys(run))
        self.cluster.reload(run.host, self.rings[step])

    def _stop(self, host):
        self.cluster.stop(host)
        self._note_keyless()

    # Which keys a process can use.

    def _note_keyless(self):
        if not any(run.ring == "-" for run in self.running.values()):
            self._keyless_until = min(self._keyless_until, self.cluster.now + WAIT_SECONDS + WATCH_SECONDS)
            self._must_keep_plain.clear()

    def _note_ring(self, run, *, had_plain):
        self._must_keep_plain.discard(run)
        self._may_keep_plain.discard(run)
        if self.cluster.now < self._keyless_until:
            self._may_keep_plain.add(run)
        if had_plain and any(other.ring == "-" and other.host in run.view for other in self.running.values()):
            self._must_keep_plain.add(run)

    def _certain_keys(self, run):
        """Return the keys that a process must be able to use, in order."""
        return _keys(run.ring, keeps_plain=run in self._must_keep_plain)

    def _possible_keys(self, run):
        """Return the keys that a process may use, in order."""
        is_needed = run in self._may_keep_plain and self.cluster.now < self._keyless_until
        return _keys(run.ring, keeps_plain=is_needed or not run.has_started)

    def _must_link(self, one, other):
        if {one.host, other.host} - self._strays == {VISITOR}:
            return False
        return not set(self._certain_keys(one)).isdisjoint(self._certain_keys(other))

    def _may_link(self, one, other):
        return not set(self._possible_keys(one)).isdisjoint(self._possible_keys(other))

    def _reach(self, run, are_linked):
        """Return the hosts that a chain of links leads to."""
        reached = [run]
        for known in reached:
            others = [other for other in self.running.values() if other not in reached]
            reached += [other for other in others if are_linked(known, other)]
        return {other.host for other in reached}

    # The clauses.

    def judge(self):
        self._settle()
        self.cluster.wait_for(lambda: not any(self._wrong_reports()), WAIT_SECONDS + WATCH_SECONDS)
        self._is_settled = True
        watch_until = self.cluster.now + WATCH_SECONDS
        for run in self.running.values():
            self._require("change", self.cluster.time_change(run.host) < inf, f"a change by {run} is late")
        self.cluster.sleep(max(0, watch_until - self.cluster.now))
        for clause, example in (*self._wrong_views(), *self._wrong_reports()):
            self._require(clause, False, example)

    def _settle(self):
        self.cluster.wait_for(lambda: not any(self._wrong_views()), SETTLE_SECONDS)
        for clause, example in self._wrong_views():
            self._require(clause, False, example)

    def _wrong_views(self):
        for run in self.running.values():
            least, most = self._reach(run, self._must_link), self._reach(run, self._may_link)
            is_agreed = least <= run.view <= most and all(self.running[h].view == run.view for h in run.view)
            if not is_agreed:
                yield "views", f"{run} sees {sorted(run.view)} among {list(self.running.values())}"

    def _wrong_reports(self):
        for run in self.running.values():
            peers = [self.running[host] for host in run.view - {run.host} if host in self.running]
            usable = _keys(run.ring, keeps_plain="plain" in run.node.key_choice.usable)
            needed = {peer.host: _earliest(usable, peer) for peer in peers}
            last = max({usable[0], *needed.values()} - {None}, key=usable.index)
            if _keys(run.advertised) != last + _keys(run.ring).replace(last, ""):
                yield "shown", f"{run} shows {run.advertised} beside {peers}"
            shown = {_keys(each.advertised)[0] for each in (run, *peers)}
            for peer in peers:
                common = set(usable) & set(_keys(peer.ring))
                if len(common) == 1 and common.isdisjoint(shown):
                    yield "removal", f"{run} needs {common} for {peer}, but only {shown} are shown"
            waits_for = sorted(host for host, key in needed.items() if key not in (usable[0], None))
            cut_off = sorted(host for host, key in needed.items() if key is None)
            named = [list(run.node.key_choice.waits_for), list(run.node.key_choice.cut_off)]
            if named != [waits_for, cut_off]:
                yield "named", f"{run} names {named} beside {peers}"

    def _check_datagram(self, sender, receiver, key):
        possible = self._possible_keys(sender)
        self._require("secrecy", key in possible, f"{sender} used {key} for {receiver}")
        if self._is_settled and receiver in self.running.values() and receiver.host in sender.view:
            best = {_earliest(keys, receiver) or keys[0] for keys in (possible, self._certain_keys(sender))}
            self._require("best", key in best, f"{sender} used {key} for {receiver}")

    def _check_death(self, run, host):
        other = self.running.get(host)
        is_linked = other is not None and self._must_link(run, other)
        self._require("whole", not is_linked, f"{run} declared {other} dead")

    def _require(self, clause, holds, example):
        if not holds:
            self.violations.setdefault(clause, f"{example}, at {self.cluster.now:.2f} s")


def _keys(ring, *, keeps_plain=True):
    """Return a ring's keys, without `plain` if another key is first, unless `keeps_plain`."""
    first, *others = ring.replace("-", "p")
    return first + "".join(key for key in others if key != "p" or keeps_plain)


def _earliest(keys, receiver):
    return next((key for key in keys if key in _keys(receiver.ring)), None)
