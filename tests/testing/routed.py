"""Searches random schedules for violations of the guarantees of `ask_owner`, and of the drain at a stop.

    python -m tests.testing.routed FIRST_SEED COUNT --jobs 2

Three members run shards, and the permanent one also sends requests. Some handlers send one of their own. In a
quarter of the schedules, the handlers of one key hang. Under any faults:

- `owner`: a handler starts only while its process runs the shard;
- `once`: it runs at most once per call;
- `outcome`: each call ends by its timeout, with its handler's value or with a truthful `may_have_run`;
- `neighbours`: no request for another key fails because the handler's slots are taken;
- `recovery`: every shard is served again after the faults.

If members only stop, start, leave and join:

- `lost`: no request fails, nor does a plain one whose handler has started;
- `handover`: a job outlasts its handlers, and two processes never serve a shard at the same time.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import threading
import time
from collections import Counter, defaultdict
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from random import Random

import trio

import gossipgroups as gg
from gossipgroups.testing import (
    BadLines,
    Busy,
    Crash,
    Cut,
    Heal,
    Partition,
    Pause,
    Resume,
    Schedule,
    Start,
    Step,
    Stop,
    Wait,
)
from gossipgroups.testing.sweep import Where, sweep

BACKENDS = ("trio", "asyncio", "threads")
HOSTS = ("a", "b", "c")
SHARDS, TIMEOUT = 3, 8.0
WORK = (0.0, 0.0, 0.05, 0.6, 1.5)
"""Seconds that a handler may take."""
HUNG_KEY, HUNG_CALLERS, HANG = "hung", 20, 12.0


@dataclass
class Ledger:
    """Records one run, and the rules that it breaks. A process is identified by its coordinator's node id."""

    seed: int
    is_graceful: bool
    broken: list[str] = field(default_factory=list)
    tally: Counter = field(default_factory=Counter)
    absent: set = field(default_factory=set)
    """Hosts that the schedule wants out of the group."""
    is_calm: bool = False
    open_calls: int = 0
    recovered: set = field(default_factory=set)

    def __post_init__(self):
        self.random, self._numbers = Random(self.seed), count()
        self._running, self._serving = set(), defaultdict(list)
        self._handled, self._not_run = {}, set()

    @property
    def keeps_asking(self):
        return len(self.recovered) < SHARDS

    @property
    def has_hung_key(self):
        return self.seed % 4 == 3

    def nested_value(self, value, target):
        """Return the value of the request that a handler sends after its work, if it sends one."""
        if target is None or value[2] == 0 or value[1] > 1:
            return None
        self.tally["nested"] += 1
        return [next(self._numbers), self.random.choice(WORK[:-1]), value[2] - 1]

    def require(self, rule, condition, text):
        if not condition:
            self.broken.append(f"{rule}: {text}")

    @contextmanager
    def job(self, process, shard):
        self._running.add((process, shard))
        try:
            yield
        finally:
            self._running.discard((process, shard))

    @contextmanager
    def handler(self, process, number, target=None):
        self.require("once", number not in self._handled, f"request {number} ran twice")
        self.require("outcome", number not in self._not_run, f"request {number} ran after its refusal")
        self._handled[number] = process
        if target is None:
            yield
            return
        shard, serving = target.shard, self._serving[target.shard]
        is_owner = (process, shard) in self._running and shard == gg.shard_of(target.shard_key, SHARDS)
        self.require(
            "owner", is_owner and target.shard_key == number, f"request {number} reached a non-owner"
        )
        if self.is_graceful:
            self.require("handover", set(serving) <= {process}, f"two processes served shard {shard}")
        serving.append(process)
        try:
            yield
            if self.is_graceful:
                self.require("handover", (process, shard) in self._running, f"shard {shard} ended too early")
        finally:
            serving.remove(process)

    @contextmanager
    def judging(self, number):
        """Check the failure of a routed request, and suppress it."""
        try:
            yield
        except gg.AskFailed as error:
            self.tally[error.outcome] += 1
            self.require("lost", not self.is_graceful, f"request {number}: {error}")
            self.require("neighbours", "handler hangs" not in error.detail, f"request {number}: {error}")
            self._check_refusal(number, not error.may_have_run)

    @contextmanager
    def call(self, work):
        """Yield the value of a routed request, and a list for its reply."""
        number, replies, was_calm, began = next(self._numbers), [], self.is_calm, now()
        depths = (0, 0, 1, 2) if any(work) else (0,)
        self.open_calls += 1
        with self.judging(number):
            yield [number, self.random.choice(work), self.random.choice(depths)], replies
            self.tally["answered"] += 1
            self.require(
                "outcome", replies == [[number, self._handled.get(number)]], f"{number} got {replies}"
            )
            if was_calm:
                self.recovered.add(gg.shard_of(number, SHARDS))
        self.open_calls -= 1
        self.require("outcome", now() - began < TIMEOUT + 0.01, f"request {number} outlasted its timeout")

    @contextmanager
    def plain_call(self):
        """Yield the value and the recipient of a plain request, and a list for its `Replies`."""
        number, member, results = next(self._numbers), self.random.choice(HOSTS[1:]), []
        yield [number, self.random.choice(WORK)], member, results
        if failure := results[0].failed.get(member):
            self._check_refusal(number, failure == "busy" or self.is_graceful, "lost")

    def _check_refusal(self, number, has_not_run, rule="outcome"):
        if has_not_run:
            self._not_run.add(number)
            self.require(rule, number not in self._handled, f"request {number} ran, but failed")


def callers(ledger, ask_owners, ask_members, ask_hung):
    """One caller's handlers never wait, so that it is not busy during the moment of a handover."""
    hung = [ask_hung] * HUNG_CALLERS * ledger.has_hung_key
    return [ask_owners, ask_owners, partial(ask_owners, (0.0,)), ask_members, *hung]


def now():
    return time.monotonic() if not trio.lowlevel.in_trio_run() else trio.current_time()


async def run_async(ledger, library, host):
    async def job(shard):
        with ledger.job(process, shard):
            await library.Event().wait()

    async def handle(sender, value, target=None):
        if value == HUNG_KEY:
            return await library.sleep(HANG)
        with ledger.handler(process, value[0], target):
            await library.sleep(value[1])
            if nested := ledger.nested_value(value, target):
                with ledger.judging(nested[0]):
                    await me.ask_owner("g", "t", nested, shard_key=nested[0], timeout=TIMEOUT)
        return [value[0], process]

    async def ask_hung():
        while ledger.keeps_asking:
            with suppress(gg.AskFailed):
                await me.ask_owner("g", "t", HUNG_KEY, shard_key=HUNG_KEY, timeout=TIMEOUT)

    async def ask_owners(work=WORK):
        while ledger.keeps_asking:
            with ledger.call(work) as (value, replies):
                replies.append(await me.ask_owner("g", "t", value, shard_key=value[0], timeout=TIMEOUT))
            await library.sleep(0.1)

    async def ask_members():
        while ledger.keeps_asking:
            with ledger.plain_call() as (value, member, results):
                results.append(await me.ask("g", "t", value, to=member, timeout=TIMEOUT))
            await library.sleep(0.2)

    async def follow_schedule():
        while True:
            if host in ledger.absent:
                await me.leave_group("g")
                await library.sleep(1)
                ledger.absent.discard(host)
                await me.join_group("g")
            await library.sleep(0.25)

    options = {"bind": "0.0.0.0:7946", "seeds": "a:7946", "start_alone": True}
    async with gg.open_coordinator(host, **options) if library is trio else open_blocking(host) as me:
        process = me.node.node_id.hex()
        me.answer_owner("g", "t", handle)
        me.answer("g", "t", handle)
        await me.join_group("g", create=True)
        functions = callers(ledger, ask_owners, ask_members, ask_hung) if host == "a" else [follow_schedule]
        async with trio.open_nursery() if library is trio else asyncio.TaskGroup() as tasks:
            for function in functions:
                tasks.start_soon(function) if library is trio else tasks.create_task(function())
            await gg.run_shards(me, "g", SHARDS, job)


def open_blocking(host):
    return gg.get_coordinator("gossip://a:7946?bind=0.0.0.0:7946&start_alone=true", host)


def run_threads(ledger, host):
    def job(shard, stop):
        with ledger.job(process, shard):
            stop.wait()

    def handle(sender, value, target=None):
        if value == HUNG_KEY:
            return time.sleep(HANG)
        with ledger.handler(process, value[0], target):
            time.sleep(value[1])
            if nested := ledger.nested_value(value, target):
                with ledger.judging(nested[0]):
                    me.ask_owner("g", "t", nested, shard_key=nested[0], timeout=TIMEOUT).get()
        return [value[0], process]

    def ask_hung():
        with suppress(gg.AskFailed):
            me.ask_owner("g", "t", HUNG_KEY, shard_key=HUNG_KEY, timeout=TIMEOUT).get()

    def ask_owners(work=WORK):
        with ledger.call(work) as (value, replies):
            replies.append(me.ask_owner("g", "t", value, shard_key=value[0], timeout=TIMEOUT).get())
        time.sleep(0.1)

    def ask_members():
        with ledger.plain_call() as (value, member, results):
            results.append(me.ask("g", "t", value, to=member, timeout=TIMEOUT).get())
        time.sleep(0.2)

    def repeat(function):
        while ledger.keeps_asking:
            function()

    with open_blocking(host) as me:
        process = me.node.node_id.hex()
        me.answer_owner("g", "t", handle)
        me.answer("g", "t", handle)
        me.join_group("g", create=True).get()
        for function in callers(ledger, ask_owners, ask_members, ask_hung) if host == "a" else []:
            threading.Thread(target=repeat, args=[function], daemon=True).start()
        gg.start_shards(me, "g", SHARDS, job)
        while True:
            if host in ledger.absent:
                me.leave_group("g").get()
                time.sleep(1)
                ledger.absent.discard(host)
                me.join_group("g").get()
            time.sleep(0.25)


@dataclass(frozen=True, repr=False)
class Tell(Step):
    """Tell a member to leave the group for a second or, without one, the callers that the faults are over."""

    ledger: Ledger
    host: str | None = None

    def take(self, cluster):
        self.ledger.absent.add(self.host)
        self.ledger.is_calm = self.host is None

    def __repr__(self):
        return f"Tell({self.host!r})"


def draw(ledger):
    """Return a schedule of three faults, which may overlap."""
    random, is_graceful = Random(ledger.seed), ledger.is_graceful
    steps, recoveries = [BadLines(0, 0.02)], []  # latency keeps the asker's view behind the owner's
    for _ in range(3):
        host = random.choice(HOSTS[1:])
        faults = [(Stop(host), Start(host)), (Stop(host), Start(host)), (Tell(ledger, host), Wait(0))]
        if not is_graceful:
            faults += [
                *[(Crash(host, silent), Start(host)) for silent in (False, True)],
                (random.choice((Pause, Busy))(host), Resume(host)),
                (Partition(frozenset({host})), Heal()),
                (Cut(*random.sample(HOSTS, 2)), Heal()),
                *[(BadLines(loss, 0.02), BadLines(0, 0.02)) for loss in (0.1, 0.4)],
            ]
        fault, recovery = random.choice(faults)
        recoveries.append(recovery)
        steps += [fault, Wait(round(random.uniform(0, 3 if is_graceful else 5), 3))]
        while recoveries and random.random() < 0.7:
            steps += [recoveries.pop(0), Wait(round(random.uniform(0, 3), 3))]
    return Schedule(HOSTS, (*steps, Tell(ledger)), ledger.seed)


def play(seed, backend=None, draw=draw):
    """Play a seed's schedule, which is graceful if the seed is even. Returns the ledger."""
    ledger, backend = Ledger(seed, is_graceful=seed % 2 == 0), backend or BACKENDS[seed % 3]
    library = trio if backend == "trio" else asyncio
    program = partial(run_threads, ledger) if backend == "threads" else partial(run_async, ledger, library)
    draw(ledger).play(program, within=TIMEOUT if ledger.is_graceful else 2 * TIMEOUT + 4, backend=backend)
    ledger.require("recovery", not ledger.keeps_asking, f"only shards {ledger.recovered} were served")
    ledger.require("outcome", not ledger.open_calls, f"{ledger.open_calls} call(s) never ended")
    return ledger


def _try_seed(seed):
    logging.getLogger("gossipgroups").setLevel(logging.ERROR)
    began, ledger = time.process_time(), play(seed)
    return seed, ledger.broken, ledger.tally, time.process_time() - began


def main(arguments=None):
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("first_seed", type=int)
    parser.add_argument("count", type=int)
    parser.add_argument("--jobs", type=int, default=1, help="the number of worker processes")
    options = parser.parse_args(arguments)
    if options.count < 1 or options.jobs < 1:
        parser.error("COUNT and --jobs must be at least 1")
    seeds, outcomes, failed, seconds = (
        range(options.first_seed, options.first_seed + options.count),
        Counter(),
        0,
        0,
    )
    for seed, broken, tally, cpu_time in sweep(_try_seed, seeds, Where(options.jobs)):
        outcomes, failed, seconds = outcomes + tally, failed + bool(broken), seconds + cpu_time
        if broken:
            print(
                f"seed {seed} ({BACKENDS[seed % 3]})",
                *broken[:3],
                draw(Ledger(seed, seed % 2 == 0)),
                sep="\n  ",
                flush=True,
            )
    mean = seconds / len(seeds)
    print(f"{failed} of {len(seeds)} schedules failed; {dict(outcomes)}; {mean:.2f} s of CPU each")
    return 1 if failed else 0


if __name__ == "__main__":
    raise SystemExit(main())
