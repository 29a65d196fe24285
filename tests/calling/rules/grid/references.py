"""The reference policies. `Envoy` and `Finagle` are models of documented defaults, not the products.

Each caller has a policy of its own. All of them repeat unsent requests, send a key to its owner among their
usable members, and judge a stream by its first data. Unlike the library, they can tell a caller's time limit
from a user who cancels.
"""

from collections import Counter
from functools import cache
from math import exp, inf
from statistics import fmean, pstdev

from gossipgroups import owner

UNSENT = ("refused", "unreachable")
ATTEMPTS = 3


@cache
def owner_of(names, key):
    return owner(names, key)


class Blind:
    """Takes the member with the fewest open calls, whatever their outcomes."""

    def __init__(self, world, random):
        self.world, self.random, self.names = world, random, world.names
        self.open = dict.fromkeys(self.names, 0)
        self.last_used = {name: -random.random() for name in self.names}

    def start(self, call):
        """Return the name of the member for an attempt."""
        names = [name for name in self.usable() if name not in call.tried] or self.names
        name = self.pick(names) if call.key is None else owner_of(tuple(names), call.key)
        self.open[name] += 1
        self.last_used[name] = self.world.now
        return name

    def on_headers(self, call):
        pass

    def on_data(self, call):
        self.learn(call, is_good=call.status < 500)

    def on_end(self, call):
        self.open[call.member] -= 1

    def on_error(self, call, kind):
        """Return whether the request gets another attempt."""
        self.on_end(call)
        if kind != "cancelled":
            self.learn(call, is_good=False)
        return kind in UNSENT and len(call.tried) < ATTEMPTS

    def usable(self):
        return self.names

    def pick(self, names):
        return min(names, key=lambda name: (self.open[name], self.last_used[name]))

    def learn(self, call, is_good):
        pass

    def two_of(self, names):
        return self.random.sample(names, min(2, len(names)))


class Envoy(Blind):
    """Takes the one of two random members with fewer calls.

    Five 5xx in a row, or an outlying success rate, eject a member for 30 s times its ejections, up to 300 s.
    At most 10 % are ejected, but at least one. Ejections are ignored if under 50 % remain.
    """

    def __init__(self, world, random):
        super().__init__(world, random)
        self.in_a_row, self.ejections, self.calls, self.good = Counter(), Counter(), Counter(), Counter()
        self.ejected_until = {}
        self.sweep_at = 10 * random.random()

    def usable(self):
        while self.sweep_at <= self.world.now:
            self.sweep()
        if len(self.ejected_until) > len(self.names) / 2:
            return self.names
        return [name for name in self.names if name not in self.ejected_until]

    def pick(self, names):
        return min(self.two_of(names), key=self.open.get)

    def learn(self, call, is_good):
        name = call.member
        self.calls[name] += 1
        if is_good:
            self.good[name] += 1
            self.in_a_row[name] = 0
            return
        self.in_a_row[name] += 1
        if self.in_a_row[name] >= 5:
            self.in_a_row[name] = 0
            self.eject(name)

    def eject(self, name):
        has_room = len(self.ejected_until) < max(1, len(self.names) // 10)
        if name not in self.ejected_until and has_room:
            self.ejections[name] = min(10, self.ejections[name] + 1)
            self.ejected_until[name] = self.world.now + 30 * self.ejections[name]
            self.world.warn(name)

    def sweep(self):
        self.ejections -= Counter(name for name in self.ejections if name not in self.ejected_until)
        self.ejected_until = {name: end for name, end in self.ejected_until.items() if end > self.sweep_at}
        rates = {name: self.good[name] / calls for name, calls in self.calls.items() if calls >= 100}
        if len(rates) >= 5:
            least = fmean(rates.values()) - 1.9 * pstdev(rates.values())
            for name, rate in rates.items():
                if rate < least:
                    self.eject(name)
        self.calls, self.good = Counter(), Counter()
        self.sweep_at += 10


class Finagle(Blind):
    """Takes the one of two random members with the lower peak EWMA of its latency.

    Five failures in a row, or a success rate below 80 % over 30 s, mark a member dead for a jittered 5 s to
    300 s, after which one call probes it.
    """

    def __init__(self, world, random):
        super().__init__(world, random)
        self.peak = dict.fromkeys(self.names, (0.0, 0.0))
        self.history = dict.fromkeys(self.names)
        self.dead_until, self.deaths, self.probes = {}, Counter(), {}

    def start(self, call):
        name = super().start(call)
        if self.dead_until.get(name, inf) <= self.world.now:
            self.dead_until[name], self.probes[name] = inf, call
        return name

    def on_error(self, call, kind):
        if kind == "cancelled" and self.probes.get(call.member) is call:
            self.dead_until[call.member] = self.world.now
            del self.probes[call.member]
        return super().on_error(call, kind)

    def usable(self):
        return [name for name in self.names if self.dead_until.get(name, 0) <= self.world.now]

    def pick(self, names):
        return min(self.two_of(names), key=self.cost)

    def cost(self, name):
        latency = self.observe(name, 0.0)
        return latency * (self.open[name] + 1) if latency else 1e6 * self.open[name]

    def observe(self, name, seconds):
        latency, observed_at = self.peak[name]
        latency = max(seconds, seconds + (latency - seconds) * exp((observed_at - self.world.now) / 10))
        self.peak[name] = latency, self.world.now
        return latency

    def learn(self, call, is_good):
        name = call.member
        self.observe(name, self.world.now - call.sent_at)
        if name not in self.dead_until:
            self.accrue(name, is_good)
        elif self.probes.get(name) is call:
            del self.probes[name], self.dead_until[name]
            self.history[name] = None
            if is_good:
                self.deaths[name] = 0
            else:
                self.mark_dead(name)

    def accrue(self, name, is_good):
        now = self.world.now
        since, updated_at, calls, good, in_a_row = self.history[name] or (now, now, 0.0, 0.0, 0)
        kept = exp((updated_at - now) / 30)
        calls, good = calls * kept + 1, good * kept
        if is_good:
            good, in_a_row = good + 1, 0
        else:
            in_a_row += 1
        self.history[name] = since, now, calls, good, in_a_row
        has_low_rate = now - since >= 30 and calls >= 5 and good < 0.8 * calls
        if in_a_row >= 5 or (has_low_rate and not is_good):
            self.mark_dead(name)
            self.world.warn(name)

    def mark_dead(self, name):
        longest = min(300, 5 * 2 ** self.deaths[name])
        self.deaths[name] += 1
        self.dead_until[name] = self.world.now + max(5, longest * self.random.uniform(0.5, 1))


REFERENCES = {"Envoy's model": Envoy, "Finagle's model": Finagle, "blind": Blind}
