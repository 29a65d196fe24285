"""A seeded queue model that plays one row with one policy."""

import heapq
from collections import deque
from dataclasses import dataclass, field
from itertools import count
from math import inf
from random import Random

LATENCY = 0.002
CONNECT_TIMEOUT = 2.0


@dataclass(eq=False, slots=True)
class Call:
    started_at: float
    kind: str
    """ "sound", or what is wrong with the request itself: "bad", "slow" or "cancelled"."""
    caller: object
    luck: float
    key: int | None
    work: float
    tried: list = field(default_factory=list)
    member: str | None = None
    sent_at: float | None = None
    status: int | None = None
    first_data_at: float | None = None
    outcome: str | None = None
    place: str | None = None
    """ "queued" or "working", once it occupies its member."""


class World:
    """One run. All policies get the same requests, with the same work and luck."""

    def __init__(self, traffic, situation, seed):
        self.traffic, self.situation, self.seed = traffic, situation, seed
        self.names = tuple(f"m{number}" for number in range(traffic.members))
        faulty = max(1, int(situation.faulty * traffic.members)) if situation.fault else 0
        self.faulty, self.healthy = self.names[:faulty], self.names[faulty:]
        self.fault_begins, self.fault_ends = (share * traffic.seconds for share in situation.span)
        self.now = 0.0
        self.calls, self.warnings = [], []
        self._events, self._order = [], count()
        self._held, self._working = dict.fromkeys(self.names, 0), dict.fromkeys(self.names, 0)
        self._queues = {name: deque() for name in self.names}
        self._turns = count()

    def play(self, policy):
        traffic, situation, random = self.traffic, self.situation, Random(self.seed)
        callers = [policy(self, Random(f"{self.seed} {number}")) for number in range(traffic.callers)]
        load = situation.overload or traffic.load / (1 - situation.bad - situation.slow)
        rate, time = load * traffic.members * traffic.slots / traffic.work, 0.0
        while (time := time + random.expovariate(rate)) < traffic.seconds:
            self._run_until(time)
            self.now = time
            call = self._draw_call(callers, random)
            self.calls.append(call)
            self._send(call)
        self._run_until(inf)

    def warn(self, name):
        """Note a warning about a member. A reference's ejection counts as one."""
        self.warnings.append((self.now, name))

    def is_faulty(self, name, time):
        return name in self.faulty and self.fault_begins <= time < self.fault_ends

    def _draw_call(self, callers, random):
        traffic, kind, chance = self.traffic, "sound", random.random()
        for flaw in ("bad", "slow", "cancelled"):
            if 0 <= chance < getattr(self.situation, flaw):
                kind = flaw
            chance -= getattr(self.situation, flaw)
        caller, luck = random.choice(callers), random.random()
        key = random.randrange(traffic.keys) if traffic.keys else None
        work = traffic.work * random.lognormvariate(-(traffic.spread**2) / 2, traffic.spread)
        return Call(self.now, kind, caller, luck, key, work)

    def _after(self, seconds, action, *arguments):
        heapq.heappush(self._events, (self.now + seconds, next(self._order), action, arguments))

    def _run_until(self, time):
        while self._events and self._events[0][0] <= time:
            self.now, _, action, arguments = heapq.heappop(self._events)
            action(*arguments)

    def _fault_for(self, call):
        if not self.is_faulty(call.member, self.now) or call.luck >= self.situation.amount:
            return ""
        if self.situation.fault == "alternates":
            return "503" if next(self._turns) % 2 else ""
        return self.situation.fault

    def _send(self, call):
        name = call.caller.start(call)
        call.member, call.sent_at = name, self.now
        call.tried.append(name)
        fault = self._fault_for(call)
        if fault == "refuses":
            self._after(LATENCY, self._fail, call, "refused")
        elif fault == "unreachable":
            self._after(CONNECT_TIMEOUT, self._fail, call, "unreachable")
        elif fault == "503":
            self._after(LATENCY, self._reject, call, 503)
        elif call.kind == "bad":
            self._after(LATENCY, self._reject, call, 500)
        elif self.situation.overload and self._held[name] >= self.traffic.slots:
            self._after(LATENCY, self._reject, call, self.situation.refusal)
        else:
            self._accept(call, fault)

    def _accept(self, call, fault):
        traffic = self.traffic
        if call.kind == "cancelled":
            self._after(call.luck * (traffic.first_data or call.work), self._expire, call, "cancelled")
        else:
            kind = "gave up" if self.situation.cancels else "timeout"
            self._after(traffic.timeout, self._expire, call, kind)
        if fault == "hangs in body" or (traffic.first_data and fault != "hangs"):
            self._send_headers(call, 200)
        waits_for_something_else = fault.startswith("hangs") or call.kind == "slow"
        if not waits_for_something_else:
            self._held[call.member] += 1
            call.place = "queued"
            self._queues[call.member].append((call, fault == "breaks in body"))
            self._start_work(call.member)

    def _start_work(self, name):
        queue, traffic = self._queues[name], self.traffic
        is_slower = self.situation.fault == "slower" and self.is_faulty(name, self.now)
        slowness = self.situation.amount if is_slower else 1
        while queue and self._working[name] < traffic.slots:
            call, breaks = queue.popleft()
            if call.outcome is not None:
                continue
            self._working[name] += 1
            call.place = "working"
            rest = slowness * call.work if traffic.first_data else 0
            self._after(slowness * (traffic.first_data or call.work), self._answer, call, rest, breaks)

    def _send_headers(self, call, status):
        call.status = status
        call.caller.on_headers(call)

    def _reject(self, call, status):
        self._send_headers(call, status)
        call.caller.on_data(call)
        call.caller.on_end(call)
        call.outcome = "rejected"

    def _answer(self, call, rest, breaks):
        if call.outcome is not None:
            return
        if call.status is None:
            self._send_headers(call, 200)
        call.caller.on_data(call)
        call.first_data_at = self.now
        if breaks:
            self._after(rest * call.luck, self._fail, call, "broken")
        else:
            self._after(rest, self._finish, call)

    def _finish(self, call):
        call.caller.on_end(call)
        self._release(call, "done")

    def _expire(self, call, kind):
        if call.outcome is None and call.first_data_at is None:
            self._fail(call, kind)

    def _fail(self, call, kind):
        if call.caller.on_error(call, kind):
            self._send(call)
        else:
            self._release(call, kind)

    def _release(self, call, outcome):
        call.outcome = outcome
        if call.place is not None:
            self._held[call.member] -= 1
            if call.place == "working":
                self._working[call.member] -= 1
            self._start_work(call.member)
