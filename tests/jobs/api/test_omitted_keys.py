"""Jobs without a key: different functions are refused, and the same program never is."""

import subprocess
import sys
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio

import gossipgroups as gg
from gossipgroups.jobs.api.identity import identify
from gossipgroups.jobs.rules.clashes import clash
from tests.jobs.api.simulated_cluster import warnings_in
from tests.support.waiting import wait_until


class Agent:
    def run(self):
        pass

    def __call__(self):
        pass


class OtherAgent(Agent):
    pass


def bind(value):
    return lambda: print(value)


def is_refused(first, second):
    """Return whether the second is refused in the process of the first, and in another."""
    first, second = identify(first, None), identify(second, None)
    return not second.matches(first), clash(first.fingerprint, second.fingerprint)


AGENT, MOCK = Agent(), AsyncMock()
ALLOWED, REFUSED_LOCALLY, REFUSED = (False, False), (True, False), (True, True)
PAIRS = {
    "one function": (bind, bind, ALLOWED),
    "one method": (AGENT.run, AGENT.run, ALLOWED),
    "one mock": (MOCK, MOCK, ALLOWED),
    "equal partials": (partial(bind, "a", b=AGENT), partial(bind, "a", b=AGENT), ALLOWED),
    "equal closures": (bind(str(10**3)), bind(str(10**3)), ALLOWED),
    "other arguments": (partial(bind, "a"), partial(bind, "b"), REFUSED_LOCALLY),
    "other keywords": (partial(bind, value=1), partial(bind, value=2), REFUSED_LOCALLY),
    "other defaults": (*(lambda value=value: value for value in "ab"), REFUSED_LOCALLY),
    "other closures": (bind("a"), bind("b"), REFUSED_LOCALLY),
    "other objects": (Agent().run, Agent().run, REFUSED_LOCALLY),
    "other functions": (bind, is_refused, REFUSED),
    "partials of other functions": (partial(bind), partial(is_refused), REFUSED),
    "inherited method": (Agent().run, OtherAgent().run, REFUSED),
    "callable objects": (Agent(), OtherAgent(), REFUSED),
    "lambdas on one line": (lambda: bind("a"), lambda: bind("b"), REFUSED),
}


@pytest.mark.parametrize("case", PAIRS)
def test_functions_are_told_apart(case):
    first, second, expected = PAIRS[case]
    assert is_refused(first, second) == expected


def test_other_key_set_is_another_job():
    assert not identify(bind, gg.KeySet(["a"])).matches(identify(bind, gg.KeySet(["b"])))


SCRIPT = """
import multiprocessing
from gossipgroups.jobs.api.identity import identify

def job():
    return "BODY"

def show():
    (anonymous,) = [lambda: "BODY" for _ in range(1)]
    print(*(identify(function, None).fingerprint.hex() for function in (job, anonymous)))

if __name__ == "__main__":
    START
"""
SPAWN = 'multiprocessing.get_context("spawn").Process(target=show).start()'


@pytest.mark.long
def test_same_program_is_recognised_however_it_is_installed_started_or_edited(tmp_path, monkeypatch):
    def fingerprints(path, *arguments, source=SCRIPT, start="show()"):
        file = tmp_path / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(source.replace("START", start))
        command = [sys.executable, *(arguments or [file])]
        output = subprocess.check_output(command, cwd=tmp_path / Path(path).parts[0], text=True)
        return [bytes.fromhex(word) for word in output.split()]

    monkeypatch.setenv("PYTHONPATH", str(Path(gg.__file__).parents[1]))
    original = fingerprints("v1/shop/app.py", "-m", "shop.app")
    edited = "\n\n" + SCRIPT.replace('"BODY"', "print(1, 2)")
    for same in (
        fingerprints("v2/elsewhere/app.py"),
        fingerprints("v3/shop/app.py", "-c", "from shop.app import show; show()"),
        fingerprints("v4/shop/app.py", "-X", "no_debug_ranges", "shop/app.py"),
        fingerprints("v5/shop/app.py", start=SPAWN),
        fingerprints("v6/shop/app.py", source=edited),
    ):
        assert list(map(clash, original, same)) == [False, False]
    for other in (fingerprints("v7/backup.py"), fingerprints("v8/bank/app.py", "-m", "bank.app")):
        assert list(map(clash, original, other)) == [True, True]


class Calls:
    """Offers one of two functions without a key, and records the hosts that are refused."""

    def __init__(self, cluster, count=None, **options):
        self.refused = []
        self._cluster, self._options = cluster, options
        self._arguments = () if count is None else (count,)

    async def remind(self, host, shard=0):
        await self._cluster.work(host, shard)

    async def back_up(self, host, shard=0):
        await self._cluster.work(host, shard)

    async def offer(self, function, coordinator):
        run = gg.run_shards if self._arguments else gg.run_in_one
        job = partial(function, coordinator.member_id)
        with pytest.raises(gg.InvalidValue, match="key="):
            await run(coordinator, "g", *self._arguments, job, **self._options)
        self.refused.append(coordinator.member_id)

    def functions(self, order):
        return [partial(self.offer, function) for function in (self.remind, self.back_up)][::order]


@pytest.mark.long
@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("options", [{}, {"count": 4}, {"min_members": 2}], ids=["single", "shards", "idle"])
async def test_later_caller_is_refused_and_the_owner_left_alone(
    cluster, autojump_clock, caplog, options, order
):
    calls = Calls(cluster, **options)
    first, second = calls.functions(order)
    await cluster.start("a", first, wait=8)
    starts = list(cluster.starts)
    await cluster.start("b", second, wait=1)
    assert (calls.refused, cluster.starts) == (["b"], starts)
    assert ["key=" in line for line in warnings_in(caplog)] == [True]
    await cluster.start("c", first, wait=6)
    assert (calls.refused, sum(cluster.shares().values())) == (["b"], options.get("count", 1))


@pytest.mark.long
@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("count", [None, 4])
@pytest.mark.parametrize("has_met", [True, False], ids=["same moment", "two clusters merge"])
async def test_exactly_one_of_two_simultaneous_callers_loses(cluster, autojump_clock, count, order, has_met):
    async def call_on_time(offer, coordinator):
        await cluster.sleep(start_at - trio.current_time())
        await offer(coordinator)

    calls, start_at = Calls(cluster, count), trio.current_time() + 10
    if not has_met:
        cluster.network.partition({"a"})
    for host, offer in zip("ab", calls.functions(order), strict=True):
        await cluster.start(host, partial(call_on_time, offer), wait=0, seeds=["a", "b"])
    await trio.sleep(15)
    cluster.network.heal()
    await trio.sleep(30)
    (winner,) = {"a", "b"} - set(calls.refused)
    assert (len(calls.refused), cluster.shares()) == (1, {winner: count or 1})
    assert cluster.starts.count(winner) == (count or 1)


async def test_function_may_follow_another_whose_call_has_ended(cluster, autojump_clock):
    async def migrate():
        pass

    async def calls(coordinator):
        await gg.run_in_one(coordinator, "g", migrate)
        await cluster.one(coordinator)

    await cluster.start("a", calls)
    assert cluster.starts == ["a"]


@pytest.mark.long
def test_cancelled_job_in_a_thread_may_be_replaced_at_once(own_runtime_directory):
    def work(generation, stop):
        generations.append(generation)
        stop.wait()

    generations = []
    with gg.get_coordinator("gossip:///reload") as coordinator:
        coordinator.join_group("g", create=True).get()
        for generation in range(4):
            job = gg.start_in_one(coordinator, "g", partial(work, generation))
            wait_until(lambda generation=generation: generation in generations, "the job runs")
            job.cancel()


def remind(stop):
    stop.wait()


def invoice(stop):
    stop.wait()


@pytest.mark.parametrize(
    ("cluster_name", "function", "is_stranger"),
    [("default", invoice, True), ("default", remind, False), ("shop", invoice, False)],
)
def test_key_is_shared_with_another_function_only_in_a_named_cluster(cluster_name, function, is_stranger):
    options = {"url": f"gossip:///{cluster_name}", "config": gg.Config.local()}
    with gg.get_coordinator(member_id="a", seeds=[], **options) as first:
        first.join_group("g", create=True).get()
        gg.start_in_one(first, "g", remind, key="scheduler")
        wait_until(lambda: gg.runners(first, "g", key="scheduler"))
        with gg.get_coordinator(member_id="b", seeds=[str(first.node.address)], **options) as second:
            second.join_group("g").get()
            call = gg.start_in_one(second, "g", function, key="scheduler")
            if is_stranger:
                with pytest.raises(gg.InvalidValue, match="a cluster of its own"):
                    call.get(30)
            else:
                first.leave_group("g").get()
                wait_until(lambda: gg.runners(second, "g", key="scheduler") == {0: "b"})
