"""`ask_owner` in virtual time: nested requests, hung keys, refusals, and the causes of failures."""

import asyncio
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import chain
from types import SimpleNamespace

import pytest
import trio

import gossipgroups as gg
from gossipgroups.jobs.runtime.calls import Grant
from gossipgroups.jobs.runtime.table import JobTable
from gossipgroups.runtime.ask import messages
from gossipgroups.runtime.ask.routing import Envelope, Origin, open_envelope
from gossipgroups.testing import Constant, Line, SimulatedNetwork

SHARDS = 4
KEYS = [f"key-{number}" for number in range(40)]
FIRST = KEYS[0]
SAME_SHARD = [key for key in KEYS[1:] if gg.shard_of(key, SHARDS) == gg.shard_of(FIRST, SHARDS)]
ELSEWHERE = [key for key in KEYS if gg.shard_of(key, SHARDS) != gg.shard_of(FIRST, SHARDS)]


async def idle(part):
    await trio.sleep_forever()


class Service:
    """A request's value is a list of seconds to wait, and of `[job, key]` to pass the rest on to."""

    def __init__(self, network, nursery):
        self.network, self.nursery, self.outcomes = network, nursery, []

    async def start(self, name, job=idle, *, key="", keys=None, **options):
        """Start a member that runs a job, or without one a client."""

        async def program(task_status):
            opening = gg.open_coordinator(name, bind="0.0.0.0:7946", seeds=["client"], start_alone=True)
            with member.scope:
                async with opening as member.coordinator:
                    me = member.coordinator
                    me.answer_owner("g", "t", partial(self.handle, me), **options)
                    await me.join_group("g", create=True)
                    task_status.started()
                    if job is None:
                        await trio.sleep_forever()
                    run, parts = (gg.run_shards, SHARDS) if keys is None else (gg.run_keys, keys)
                    await run(me, "g", parts, job, key=key)
            member.stopped.set()

        member = SimpleNamespace(scope=trio.CancelScope(), stopped=trio.Event())
        await self.nursery.start(lambda task_status: self.network.run(name, partial(program, task_status)))
        await trio.sleep(2)
        return member

    async def handle(self, me, sender, steps, target):
        for index, step in enumerate(steps):
            if isinstance(step, list):
                job, key = step
                return await me.ask_owner("g", "t", steps[index + 1 :], key=job, shard_key=key, timeout=20)
            await trio.sleep(step)
        return me.member_id

    async def ask(self, shard_key, steps=(), **options):
        began = trio.current_time()
        try:
            result = await self.client.ask_owner("g", "t", steps, shard_key=shard_key, **options)
        except gg.AskFailed as error:
            result = error
        return result, trio.current_time() - began

    def send(self, shard_key, steps=(), **options):
        async def ask():
            self.outcomes.append((await self.ask(shard_key, steps, **options))[0])

        self.nursery.start_soon(ask)

    async def repeat(self, rate, keys, steps, **options):
        for key in keys:
            self.nursery.start_soon(partial(self.ask, key, steps, **options))
            await trio.sleep(1 / rate)


@asynccontextmanager
async def open_service(latency=0.001):
    hosts = ["client", "old", "new", "other"]
    with SimulatedNetwork(1, hosts=hosts, line=Line(latency=Constant(latency))) as network:
        async with trio.open_nursery() as nursery:
            service = Service(network, nursery)
            service.client = (await service.start("client", None)).coordinator
            await trio.sleep(6)  # a seed's first job waits for peers
            yield service
            nursery.cancel_scope.cancel()


async def stop(member):
    began = trio.current_time()
    member.scope.cancel()
    await member.stopped.wait()
    return trio.current_time() - began


ROUTES = {
    "own key": {FIRST: [1.5, ["", FIRST]]},
    "own shard, twice": {FIRST: [1.5, ["", SAME_SHARD[0]], 0.2, ["", FIRST]]},
    "each other": {FIRST: [1.5, ["", ELSEWHERE[0]], 0.2], ELSEWHERE[0]: [1.5, ["", FIRST], 0.2]},
    "back from a member that was asked before the handover": {FIRST: [["other", FIRST], 1.5, ["", FIRST]]},
}


@pytest.mark.long
@pytest.mark.parametrize(
    ("route", "ending"), [*((route, "stop") for route in ROUTES), ("own key", "leave"), ("own key", "remove")]
)
async def test_handover_serves_the_requests_of_the_handlers_that_it_waits_for(autojump_clock, route, ending):
    async with open_service() as service:
        old = await service.start("old", keys=(keys := gg.KeySet(KEYS, SHARDS)))
        await service.start("other", key="other")
        for key, steps in ROUTES[route].items():
            service.send(key, steps, timeout=20)
        await trio.sleep(0.2)
        if ending == "stop":
            old.scope.cancel()
        elif ending == "leave":
            await old.coordinator.leave_group("g")
        else:
            keys.replace([])
        await trio.sleep(2)
        assert service.outcomes == ["old"] * len(ROUTES[route])


@pytest.mark.long
@pytest.mark.parametrize("route", [[0.5], [["", FIRST], 0.5]], ids=["direct", "from handlers"])
async def test_other_traffic_cannot_hold_a_shard(autojump_clock, route):
    async with open_service() as service:
        old = await service.start("old")
        await service.start("other", key="other")
        job = "" if len(route) == 1 else "other"
        service.nursery.start_soon(partial(service.repeat, 10, [FIRST] * 70, route, key=job))
        await trio.sleep(1)
        assert await stop(old) < 1.5


async def test_task_that_outlives_its_handler_cannot_hold_the_shard(autojump_clock):
    async def start_traffic(sender, value, target):
        async def ask():
            with suppress(gg.AskFailed, gg.CoordinatorClosed):
                while True:
                    await old.coordinator.ask_owner("g", "t", [0.5], shard_key=FIRST)

        for _ in range(3):
            service.nursery.start_soon(ask)
            await trio.sleep(0.17)

    async with open_service() as service:
        old = await service.start("old")
        old.coordinator.answer_owner("g", "start", start_traffic)
        await service.client.ask_owner("g", "start", shard_key=FIRST)
        assert await stop(old) < 1


def test_origin_never_makes_a_request_too_large():
    largest = Envelope(b"t", b"", None, "key", bytes(1009), Origin.AWAITED_HANDLER)
    assert open_envelope(largest.pack("g")).origin is Origin.APPLICATION
    assert open_envelope(largest._replace(value=bytes(1008)).pack("g")).origin is Origin.AWAITED_HANDLER
    with pytest.raises(gg.LimitExceeded):
        largest._replace(value=bytes(1010)).pack("g")


IN_ONE_SHARD = [key for key in range(800) if gg.shard_of(key, SHARDS) == gg.shard_of(FIRST, SHARDS)]


@pytest.mark.long
@pytest.mark.parametrize(
    ("hung", "healthy", "threads"),
    [([FIRST] * 500, [SAME_SHARD[0], *ELSEWHERE[:4]], 256), (IN_ONE_SHARD, ELSEWHERE[:5], 20)],
    ids=["key", "shard"],
)
async def test_hung_part_spares_its_neighbours(autojump_clock, monkeypatch, hung, healthy, threads):
    """The hung requests fill the handler's slots, and the asker's open requests to that member."""
    monkeypatch.setattr(messages, "MAX_RUNNING_WHILE_ASKING", threads)
    monkeypatch.setattr(messages, "MAX_QUEUED", 8 if threads == 20 else 1024)
    async with open_service() as service:
        await service.start("old")
        service.nursery.start_soon(service.repeat, len(hung) / 2, hung, [1e6])
        await trio.sleep(1.5)
        for key in healthy:
            member, seconds = await service.ask(key)
            assert (member, seconds < 0.1) == ("old", True)


async def test_explicit_concurrency_is_a_total_for_all_keys(autojump_clock):
    async with open_service() as service:
        await service.start("old", concurrency=2)
        await service.repeat(100, [FIRST] * 2, [1e6])
        error, _ = await service.ask(ELSEWHERE[0], timeout=1)
        assert (error.outcome, error.may_have_run) == ("busy", False)


async def test_unknown_key_is_rarely_repeated_but_is_found_when_it_is_added_late(autojump_clock):
    async with open_service() as service:
        old = await service.start("old", keys=(keys := gg.KeySet([], SHARDS)))
        service.send(FIRST, timeout=5)
        await trio.sleep(4.4)
        assert old.coordinator.stats()["answers"]["busy"] <= 6
        keys.replace([FIRST])
        await trio.sleep(0.6)
        assert service.outcomes == ["old"]


async def test_request_that_was_refused_for_long_follows_a_handover_promptly(autojump_clock):
    async with open_service() as service:
        old = await service.start("old", keys=gg.KeySet([], 1))
        await service.start("new", keys=gg.KeySet([FIRST], 1))
        service.send(FIRST, timeout=20)
        await trio.sleep(2.2)  # just after a refusal
        await stop(old)
        await trio.sleep(0.6)
        assert service.outcomes == ["new"]


async def test_cut_link_is_not_reported_as_overload(autojump_clock):
    async with open_service() as service:
        await service.start("old")
        await service.start("other", None)  # its indirect pings prevent a suspicion
        service.network.cut("client", "old")
        for key in KEYS[:20]:
            service.send(key)
            await trio.sleep(0.1)
        await trio.sleep(5)
        unsent = [error for error in service.outcomes if error.outcome != "timeout"]
        assert len(unsent) > 10
        assert all("check the link" in error.detail and not error.may_have_run for error in unsent)


async def test_attempt_that_is_too_late_to_be_sent_keeps_the_earlier_cause(autojump_clock):
    async with open_service(latency=0.05) as service:
        await service.start("old", keys=gg.KeySet([FIRST], SHARDS))
        service.send(FIRST, [9], timeout=10)  # keeps the link, and so its round trip time
        await trio.sleep(1)
        errors = [(await service.ask("unknown", timeout=0.5 + step / 50))[0] for step in range(12)]
        assert {error.outcome for error in errors} == {"no owner"}


@pytest.mark.parametrize("keys", [None, [FIRST]], ids=["shard", "key"])
async def test_run_that_raises_cancels_its_handlers_and_is_retried_after_them(autojump_clock, keys):
    async def job(part):
        if part in (FIRST, gg.shard_of(FIRST, SHARDS)):
            steps.append("run")
            await (trio.Event() if fails.is_set() else fails).wait()
            raise OSError

    async def handle(sender, value, target):
        fails.set()
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(3)
            steps.append("handler ends")

    steps, fails = [], trio.Event()
    async with open_service() as service:
        old = await service.start("old", job, keys=keys and gg.KeySet(keys, SHARDS))
        old.coordinator.answer_owner("g", "t", handle)
        assert (await service.ask(FIRST))[0].outcome == "gone"
        await trio.sleep(2)
        assert steps == ["run", "handler ends", "run"]


@pytest.mark.parametrize(("cleanup", "seconds", "has_ended"), [(0.5, 10.5, True), (30, 12, False)])
async def test_stop_in_asyncio_has_one_deadline(autojump_clock, cleanup, seconds, has_ended):
    async def handle(sender, value):
        try:
            await asyncio.sleep(50)
        finally:
            await asyncio.sleep(cleanup)
            ended.append(await coordinators[0].update_capabilities("g", "cleaned"))

    async def program():
        clock = asyncio.get_running_loop().time
        async with gg.get_coordinator("gossip://a?bind=0.0.0.0:7946", "a") as me:
            coordinators.append(me)
            me.answer("g", "t", handle)
            await me.join_group("g", create=True)
            me.ask("g", "t", timeout=60)
            await asyncio.sleep(1)
            began = clock()
        return clock() - began, bool(ended)

    ended, coordinators = [], []
    with SimulatedNetwork(1, hosts=["a"]) as network:
        result = await network.run_asyncio("a", program)
    assert result == (pytest.approx(seconds, abs=0.1), has_ended)


def read_state(sender, value, target):
    return target.state


async def test_request_starts_as_soon_as_its_state_is_shared_and_blocks_no_other(autojump_clock, caplog):
    async def job(shard):
        if shard == gg.shard_of(FIRST, SHARDS):
            await loaded.wait()
        gg.share_state(shard)  # and the shard returns

    loaded = trio.Event()
    async with open_service() as service:
        old = await service.start("old", job)
        old.coordinator.answer_owner("g", "t", read_state, concurrency=1, needs_state=True)
        error, _ = await service.ask(FIRST)
        assert (error.outcome, error.may_have_run) == ("no owner", False)
        assert "has not called share_state" in error.detail
        service.send(FIRST)
        await trio.sleep(0.123)
        assert await service.ask(ELSEWHERE[0]) == (
            gg.shard_of(ELSEWHERE[0], SHARDS),
            pytest.approx(0, abs=0.01),
        )
        loaded.set()
        await trio.sleep(0.002)
        assert service.outcomes == [gg.shard_of(FIRST, SHARDS)]
        assert "too slow" not in caplog.text


async def test_request_that_waits_for_state_follows_a_handover(autojump_clock):
    async def load(state, key):
        if state is None:
            await trio.sleep_forever()
        gg.share_state(state)

    async with open_service() as service:
        old = await service.start("old", partial(load, None), keys=gg.KeySet([FIRST], 1))
        new = await service.start("new", partial(load, "new"), keys=gg.KeySet([FIRST], 1))
        for member in (old, new):
            member.coordinator.answer_owner("g", "t", read_state, needs_state=True)
        service.send(FIRST, timeout=20)
        await trio.sleep(0.1)
        assert await stop(old) < 0.5
        await trio.sleep(0.6)
        assert service.outcomes == ["new"]


def test_misuse_of_state_names_the_fix():
    with pytest.raises(gg.InvalidValue, match="in the job's function"):
        gg.share_state({})
    with pytest.raises(AttributeError, match="pass needs_state=True"):
        read_state("a", None, gg.Target[dict]("", 0, None, 1))
    assert read_state("a", None, gg.Target("", 0, None, 1).with_state("state")) == "state"


@pytest.mark.long
async def test_backlog_for_many_shards_takes_turns_with_another_topic(autojump_clock, monkeypatch):
    monkeypatch.setitem(globals(), "SHARDS", 64)
    async with open_service(latency=0.005) as service:
        old = await service.start("old")
        old.coordinator.answer("g", "plain", lambda sender, value: "served")
        for key in range(300):
            service.send(key)
        await trio.sleep(0.1)
        for _ in range(3):
            assert (await service.client.ask("g", "plain", to="old", timeout=0.05)).values == {
                "old": "served"
            }


async def test_nested_requests_get_past_the_requests_that_wait_for_them(autojump_clock):
    async with open_service() as service:
        service.client = (await service.start("old")).coordinator
        for _ in range(60):
            service.send(FIRST, [0.1, ["", FIRST]])
        await trio.sleep(2)
        assert service.outcomes == ["old"] * 60


async def test_to_thread_and_wait_works_in_a_simulated_asyncio_program(autojump_clock):
    with SimulatedNetwork(1, hosts=["a"]) as network:
        assert await network.run_asyncio("a", gg.to_thread_and_wait, len, "four") == 4


async def test_request_holds_its_key_if_the_shard_opens_during_the_lookup(autojump_clock, monkeypatch):
    """In a real process, the application's thread can open a shard at any point of the gossip loop."""

    def open_late(grant, *arguments):
        if grant in unopened:
            grant.progress.keys = unopened.pop(grant)
        return admits(grant, *arguments)

    def find_before_opening(table, group, envelope):
        for local in table._jobs.values():
            for grant in chain.from_iterable(grants.values() for grants in local.offers.values()):
                unopened[grant], grant.progress.keys = unopened.get(grant, grant.progress.keys), None
        found.append(find_grants(table, group, envelope))
        return found[-1]

    admits, find_grants, unopened, found = Grant.admits, JobTable.find_grants, {}, []
    async with open_service() as service:
        await service.start("old", keys=gg.KeySet([FIRST], count=1))
        monkeypatch.setattr(Grant, "admits", open_late)
        monkeypatch.setattr(JobTable, "find_grants", find_before_opening)
        assert (await service.ask(FIRST))[0] == "old"
    assert [grant.key for grant in found[-1]] == [None, FIRST]


async def test_requests_that_expire_during_a_pause_do_not_blame_the_queue(autojump_clock, monkeypatch):
    monkeypatch.setattr("gossipgroups.protocol.messaging.congestion.INITIAL_WINDOW", 0)
    async with open_service() as service:
        service.client = (await service.start("old")).coordinator
        for _ in range(4):
            service.send(FIRST, [0.1], timeout=1)
        await trio.sleep(0.001)  # the others wait until the first is acknowledged
        service.network.pause("old", busy=True)
        await trio.sleep(2)
        service.network.resume("old")
        await trio.sleep(0.1)
    details = [error.detail for error in service.outcomes if not error.may_have_run]
    assert ["this process was paused" in detail for detail in details] == [True] * 3


async def test_request_behind_a_full_link_blames_the_queue(autojump_clock):
    async with open_service() as service:
        await service.start("old", concurrency=64)
        for _ in range(64):
            service.send(FIRST, [1])
        await trio.sleep(0.1)
        error, _ = await service.ask(FIRST, timeout=0.5)
    assert "too many requests" in error.detail


@pytest.mark.long
async def test_surplus_for_a_slow_owner_is_refused_instead_of_started_too_late(autojump_clock):
    async with open_service() as service:
        await service.start("old", concurrency=64)
        for _ in range(400):
            service.send(FIRST, [2], timeout=5)
        await trio.sleep(6)
    failures = [outcome for outcome in service.outcomes if isinstance(outcome, Exception)]
    assert 0 < len(failures) <= 300
    assert {(error.outcome, error.may_have_run) for error in failures} == {("busy", False)}


async def test_refusal_of_a_stopping_owner_says_once_that_nothing_ran(autojump_clock):
    async with open_service() as service:
        old = await service.start("old")
        old.scope.cancel()
        error, _ = await service.ask(FIRST, timeout=0.005)  # too short for a second attempt
    assert str(error).endswith(": it is stopping; the handler has not run")


@pytest.mark.long
@pytest.mark.parametrize(("seconds", "busy"), [(3, False), (3, True), (20, False)])
async def test_first_request_after_a_pause_reaches_the_successor(autojump_clock, seconds, busy):
    async with open_service() as service:
        old = await service.start("old", keys=gg.KeySet([FIRST], 1))
        await service.start("new", keys=gg.KeySet([FIRST], 1))
        assert (await service.ask(FIRST))[0] == "old"
        service.network.pause("client", busy=busy)
        await trio.sleep(seconds)
        await stop(old)
        service.network.resume("client")
        assert (await service.ask(FIRST, timeout=10))[0] == "new"


@pytest.mark.long
@pytest.mark.parametrize(("pause", "since", "first"), [(0.4, 0, 2), (2, 0, 4), (2, 60, 2)])
async def test_only_a_recent_long_pause_costs_a_round_trip(autojump_clock, pause, since, first):
    async with open_service(latency=0.001) as service:
        old = await service.start("old")
        service.network.pause("client", busy=True)
        await trio.sleep(pause)
        service.network.resume("client")
        await trio.sleep(since)
        for milliseconds in (first, 2):
            assert await service.ask(FIRST) == ("old", pytest.approx(milliseconds / 1000, abs=0.0005))
        assert sum(old.coordinator.stats()["answers"].values()) == 2
