"""A model of clients that choose among servers, each of which works on one request at a time."""

import heapq
from itertools import count
from random import Random

from gossipgroups.calling.rules.choice import Member, Need, choose
from gossipgroups.protocol.ids import Address


def members_of(names, random):
    """Return one client's members, in its own order."""
    members = [Member(name, name.encode(), Address("10.0.0.1", 80), random.random()) for name in names]
    return sorted(members, key=lambda member: member.position)


def latencies(
    seed, *, report_interval, clients=12, servers=6, utilisation=0.8, work=0.25, slowdown=1, requests=2000
):
    """Return the sorted response times.

    Servers publish their queue's length, unless the interval is `None`. One is slower by `slowdown`.
    """
    arrivals, choices = Random(seed), Random(f"choices {seed}")
    names = [f"s{number}" for number in range(servers)]
    views = [members_of(names, choices) for _ in range(clients)]
    by_name = {name: [member for view in views for member in view if member.name == name] for name in names}
    free_at = dict.fromkeys(names, 0.0)
    events, order, results = [], count(), []

    def at(time, action, *arguments):
        heapq.heappush(events, (time, next(order), action, arguments))

    def arrive(now, view, duration):
        member = choose(view, Need(), sum(len(each.calls) for each in view), now, choices)
        member.last_call = call = next(order)
        member.calls.add(call)
        if member.name == names[0]:
            duration *= slowdown
        free_at[member.name] = max(now, free_at[member.name]) + duration
        results.append(free_at[member.name] - now)
        at(free_at[member.name], lambda now: member.calls.remove(call))

    def report(now, name):
        load = sum(len(member.calls) for member in by_name[name])
        for member in by_name[name]:
            member.set_capabilities({"load": load})
        at(now + report_interval, report, name)

    time = 0.0
    for _ in range(requests):
        time += arrivals.expovariate(utilisation * servers / work)
        at(time, arrive, arrivals.choice(views), work * arrivals.uniform(0.5, 1.5))
    if report_interval is not None:
        for name in names:
            at(arrivals.random(), report, name)
    while len(results) < requests:
        now, _, action, arguments = heapq.heappop(events)
        action(now, *arguments)
    return sorted(results)
