"""Named keys: `KeySet`, and timing, faults and cost on a simulated network in trio and asyncio."""

import sys
from collections import Counter
from functools import partial
from itertools import pairwise
from random import Random
from uuid import UUID
from zlib import crc32

import pytest
import trio

import gossipgroups as gg
from gossipgroups.jobs.api import key_set
from gossipgroups.jobs.runtime.job_log import WARN_INTERVAL
from gossipgroups.ownership import encode_key
from tests.jobs.api.simulated_cluster import HOSTS, SLOW, warnings_in


def call(cluster, keys, job=None, **options):
    def body(coordinator):
        function = partial(job or cluster.work, coordinator.member_id)
        return gg.run_keys(coordinator, "g", keys, function, **options)

    return body


def running(cluster):
    return {key: hosts[0] for key, hosts in cluster.running.items() if hosts}


def test_keys_with_the_same_text_are_one_key():
    keys = gg.KeySet(iter([17, "17", b"17", UUID(int=1)]), count=8)
    assert (len(keys), keys.count, keys.shard_of(17)) == (2, 8, gg.shard_of("17", 8))
    assert [key in keys for key in (17, b"17", str(UUID(int=1)), 18)] == [True, True, True, False]


def test_replacement_may_be_computed_from_the_set_itself():
    keys = gg.KeySet(range(10))
    keys.replace(key for key in keys if key % 2)
    assert sorted(keys) == [1, 3, 5, 7, 9]


def test_replacement_hashes_only_the_keys_that_are_new(monkeypatch):
    keys, old, random = gg.KeySet(count=4), set(), Random(1)
    hashed = []
    monkeypatch.setattr(
        key_set, "shard_of", lambda key, count: hashed.append(int(key)) or gg.shard_of(key, count)
    )
    for _ in range(50):
        new = set(random.sample(range(20), random.randrange(21)))
        hashed.clear()
        keys.replace(new)
        assert sorted(hashed) == sorted(new - old)
        assert sorted(keys) == sorted(new) == [key for key in range(20) if key in keys]
        old = new


@pytest.mark.parametrize("convert", [int, str, lambda number: UUID(int=number)])
def test_replacement_encodes_only_the_keys_that_differ(monkeypatch, convert):
    keys, encoded = gg.KeySet(map(convert, range(1000))), []
    monkeypatch.setattr(key_set, "encode_key", lambda key: encoded.append(key) or encode_key(key))
    keys.replace(map(convert, range(1, 1001)))
    assert sorted(encoded) == [convert(0), convert(1000)]


def test_replacement_keeps_the_entry_of_a_key_whose_type_changes():
    class Text(str):
        __slots__ = ()
        __hash__ = None

    def read_entries():
        return {name: entry for shard in keys._contents.shards for name, entry in shard.items()}

    keys, random = gg.KeySet(count=4), Random(1)
    for _ in range(300):
        types = random.sample([int, str, b"%d".__mod__, Text], random.randint(1, 2))
        new = [random.choice(types)(random.randrange(8)) for _ in range(random.randrange(10))]
        before = read_entries()
        keys.replace(new)
        after = read_entries()
        assert after.keys() == set(map(encode_key, new))
        assert all(after[name] is before[name] for name in after.keys() & before.keys())
        assert keys._contents.summary == (len(after), sum(map(crc32, after)) % 2**32, True)


@pytest.mark.parametrize("impostor", [True, 1.0, memoryview(b"a")])
def test_value_that_only_equals_a_present_key_is_rejected(impostor):
    with pytest.raises(gg.InvalidValue, match="must be text, bytes, an int or a UUID"):
        gg.KeySet([1, b"a"]).replace([impostor])


@pytest.mark.parametrize(
    ("new", "why"),
    [
        ("acme", "a collection of keys, such as a list, got 'acme'"),
        (b"acme", "a collection of keys"),
        (bytearray(b"acme"), "a collection of keys"),
        (None, "a collection of keys"),
        (["new", ("row",)], "must be text, bytes, an int or a UUID"),
    ],
)
def test_invalid_keys_leave_the_set_unchanged(new, why):
    keys = gg.KeySet(["old"])
    for action in (gg.KeySet, keys.replace):
        with pytest.raises(gg.InvalidValue, match=why):
            action(new)
    assert list(keys) == ["old"]


@pytest.mark.parametrize("count", [0, 1025, 10**12, True, "8", None])
def test_invalid_count_is_rejected(count):
    with pytest.raises(gg.InvalidValue, match="'count' must be an integer from 1 to 1024"):
        gg.KeySet(count=count)


@pytest.mark.parametrize(
    ("keys", "job", "options", "why"),
    [
        (["acme"], lambda key, stop: None, {}, "must be a KeySet"),
        (gg.KeySet(), lambda key: None, {}, "must take the key and the stop event"),
        (gg.KeySet(count=257), lambda key, stop: None, {"majority": gg.Majority(of=3)}, "from 1 to 256"),
    ],
)
def test_invalid_call_is_rejected(keys, job, options, why):
    with pytest.raises(gg.InvalidValue, match=why):
        gg.start_keys(gg.get_coordinator("gossip://"), "g", keys, job, **options)


@pytest.mark.long
async def test_members_with_different_lists_never_overlap(cluster, autojump_clock):
    lists = {host: gg.KeySet(range(10 * index, 40), count=12) for index, host in enumerate(HOSTS)}
    for host in HOSTS:
        await cluster.start(host, call(cluster, lists[host]), wait=6)
    runners = gg.runners(cluster.coordinators["a"], "g", 12)
    owners = {key: runners[gg.shard_of(key, 12)] for key in range(40)}
    assert running(cluster) == {key: host for key, host in owners.items() if key in lists[host]} != owners
    for keys in lists.values():
        keys.replace(range(40))
    await trio.sleep(0.1)
    assert (running(cluster), cluster.overlaps) == (owners, 0)


@pytest.mark.long
async def test_weights_and_limits_count_shards(cluster, autojump_clock):
    keys = gg.KeySet(range(60), count=12)
    for host, options in zip(HOSTS, ({"limit": 2}, {"weight": 4}, {"min_members": 3}), strict=True):
        await cluster.start(host, call(cluster, keys, key="tenants", **options), wait=0.1)
    await trio.sleep(8)
    runners = gg.runners(cluster.coordinators["a"], "g", 12, key="tenants")
    assert Counter(runners.values()) == {"a": 2, "b": 8, "c": 2}
    assert running(cluster) == {key: runners[keys.shard_of(key)] for key in keys}


async def test_retries_back_off_and_end_with_the_removal_of_the_key(cluster, autojump_clock, caplog):
    async def job(host, key):
        if key == "healthy":
            await cluster.work(host, key)
        times.append(trio.current_time())
        await cluster.sleep({9: 59, 10: 61}.get(len(times), 0))
        raise OSError

    times, keys = [], gg.KeySet(["healthy", "broken"], count=1)
    await cluster.start("a", call(cluster, keys, job), wait=400, config=SLOW, seeds=None)
    delays = [round(later - earlier) for earlier, later in pairwise(times)]
    assert delays[:11] == [1, 2, 4, 8, 16, 32, 60, 60, 59 + 60, 61 + 1, 2]
    attempts = len(times)
    keys.replace(["healthy"])
    await trio.sleep(100)
    assert (len(times), cluster.starts) == (attempts, ["a"])
    assert cluster.coordinators["a"].stats()["job_failures"] == attempts
    assert "raised OSError in shard 0, for key 'broken'" in warnings_in(caplog)[0]


async def test_removed_key_that_does_not_end_is_named_every_hour(cluster, autojump_clock, caplog):
    def job(host, key):
        return cluster.work(host, key, cleanup=1.5 * WARN_INTERVAL if key == "stuck" else 1)

    keys = gg.KeySet(["stuck", "prompt"], count=1)
    await cluster.start("a", call(cluster, keys, job), wait=40, config=SLOW, seeds=None)
    keys.replace([])
    await trio.sleep(2.5 * WARN_INTERVAL)
    assert ["key 'stuck' was cancelled but has not" in line for line in warnings_in(caplog)] == [True, True]


@pytest.mark.long
async def test_keys_recover_from_the_higher_tokens_of_an_isolated_member(cluster, autojump_clock):
    """The store fences whole shards, so that keys with new tokens of their own would reject each other."""

    async def write(host, key):
        while True:
            shard, token = keys.shard_of(key), gg.fencing_token()
            if token < highest.get(shard, 0):
                rejected.append(key)
                raise PermissionError
            highest[shard], writers[key] = token, host
            await cluster.sleep(0.5 + key / 3)

    keys, highest, writers, rejected = gg.KeySet(range(12), count=3), {}, {}, []
    for host in HOSTS:
        await cluster.start(host, call(cluster, keys, write), wait=3, config=gg.Config(doubt_timeout=0))
    cluster.network.partition({"a"})
    await trio.sleep(40)
    cluster.network.crash("a")  # so the others never see its tokens
    await trio.sleep(20)
    assert rejected
    writers.clear()
    rejected.clear()
    await trio.sleep(10)
    assert (writers.keys(), rejected) == (set(keys), [])


async def test_request_waits_out_a_backoff_and_gets_the_token_of_its_key(cluster, autojump_clock):
    async def job(host, key):
        tokens.setdefault(key, []).append(gg.fencing_token())
        if key == "broken" and len(tokens[key]) < 4:
            raise OSError
        await cluster.work(host, key)

    async def ask(coordinator):
        coordinator.answer_owner("g", "t", lambda sender, value, target: target.fencing_token)
        while "broken" not in tokens:
            await cluster.sleep(0.1)
        ask_about = partial(coordinator.ask_owner, "g", "t", timeout=10)
        replies.extend([await ask_about(shard_key="broken"), await ask_about(shard_key="healthy")])

    def body(coordinator):
        return cluster.gather([partial(call(cluster, keys, job), coordinator), partial(ask, coordinator)])

    keys, tokens, replies = gg.KeySet(["healthy", "broken"], count=1), {}, []
    await cluster.start("a", body, wait=25)
    assert replies == [tokens["broken"][3], *tokens["healthy"]]
    assert tokens["broken"] == sorted(set(tokens["broken"]))


async def test_hung_handler_delays_a_removal_by_half_the_drain_timeout(cluster, autojump_clock):
    async def ask(coordinator):
        coordinator.answer_owner("g", "t", lambda sender, value, target: cluster.sleep(1e6))
        with pytest.raises(gg.AskFailed):
            await coordinator.ask_owner("g", "t", shard_key="acme", timeout=1000)
        failures.append(None)

    def body(coordinator):
        return cluster.gather([partial(call(cluster, keys), coordinator), partial(ask, coordinator)])

    keys, failures = gg.KeySet(["acme"], count=1), []
    await cluster.start("a", body, config=gg.Config.lan().but(drain_timeout=10), wait=15)
    keys.replace([])
    keys.replace(["acme"])
    await trio.sleep(4.9)
    assert (cluster.starts, failures) == (["a"], [])
    await trio.sleep(2.2)
    assert (cluster.starts, failures, cluster.overlaps) == (["a", "a"], [None], 0)


async def test_removal_of_a_key_that_has_returned_waits_for_its_handler(cluster, autojump_clock):
    async def handle(sender, value, target):
        keys.replace([])
        await cluster.sleep(1)
        return "served"

    async def ask(coordinator):
        coordinator.answer_owner("g", "t", handle)
        await cluster.sleep(15)
        replies.append(await coordinator.ask_owner("g", "t", shard_key="acme"))

    def body(coordinator):
        run = call(cluster, keys, lambda host, key: cluster.sleep(0))
        return cluster.gather([partial(run, coordinator), partial(ask, coordinator)])

    keys, replies = gg.KeySet(["acme"], count=1), []
    await cluster.start("a", body, wait=20)
    assert replies == ["served"]


async def test_handler_gets_the_key_as_it_is_in_the_set(cluster, autojump_clock):
    async def ask(coordinator):
        coordinator.answer_owner("g", "t", lambda sender, value, target: seen.append(target.shard_key))
        for key in ("17", UUID(int=1), b"acme"):
            await coordinator.ask_owner("g", "t", shard_key=key, timeout=15)

    def body(coordinator):
        return cluster.gather([partial(call(cluster, keys), coordinator), partial(ask, coordinator)])

    keys, seen = gg.KeySet([17, UUID(int=1), "acme"], count=2), []
    await cluster.start("a", body, wait=20)
    assert seen == [17, UUID(int=1), "acme"]


@pytest.mark.long
async def test_majority_lease_covers_keys_and_their_retries(cluster, autojump_clock):
    async def job(host, key):
        tokens.setdefault(key, []).append(gg.fencing_token())
        if len(tokens[key]) == 1:
            raise OSError
        await cluster.work(host, key)

    keys, tokens = gg.KeySet(range(12), count=3), {}
    for host in HOSTS:
        await cluster.start(host, call(cluster, keys, job, majority=gg.Majority(of=3)), wait=0.1)
    await trio.sleep(20)
    moved = [key for key, host in running(cluster).items() if host == "a"]
    cluster.network.partition({"a"})
    await trio.sleep(25)
    assert (running(cluster).keys(), cluster.shares().keys(), cluster.overlaps) == (set(keys), {"b", "c"}, 0)
    assert moved
    assert all(tokens[key][0] == tokens[key][1] < tokens[key][2] for key in moved)


@pytest.mark.long
@pytest.mark.parametrize("shards", [1, 16])
@pytest.mark.parametrize("cluster", ["trio"], indirect=True)
async def test_cost_is_linear_in_the_number_of_keys(cluster, autojump_clock, shards):
    """Counts calls, which unlike CPU time do not depend on the machine's load."""

    async def job(host, key):
        await cluster.sleep(key / 1000)  # each ends at a time of its own
        if key % 2:
            await cluster.work(host, key, cleanup=key / 1000)

    def count(*_):
        calls[-1] += 1

    keys, calls = gg.KeySet(count=shards), []
    await cluster.start("a", call(cluster, keys, job), config=SLOW, seeds=None, wait=40)
    for size in (40, 400):
        calls.append(0)
        sys.setprofile(count)
        try:
            for new in (range(size), ()):
                keys.replace(new)
                await trio.sleep(1)
        finally:
            sys.setprofile(None)
    assert len(cluster.starts) == 220
    assert calls[1] < 11 * calls[0]
