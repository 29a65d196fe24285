"""Reads of a group through each interface, and the choice of an owner."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from importlib import import_module
from itertools import count
from typing import Any

from gossipgroups import get_coordinator, owner, shard_of
from sims.interfaces.baselines import generate_key, kinship_config, run_redis
from sims.interfaces.hosts import CAPABILITIES, open_in_asyncio, open_in_tooz, open_in_trio, url_of
from sims.interfaces.peer import open_peer
from sims.interfaces.rows import Row
from sims.interfaces.services import Services
from sims.interfaces.timing import Batch, Extent, Timings, awaited, compare, looped, wait_until

GROUP = b"reads"
KINSHIP, REDIS, RENDEZVOUS = "kinship", "tooz on Redis", "kinship's rendezvous"
MAX_KINSHIP_NODES = 50
"""kinship needs a node for each member, so larger groups are compared with Redis."""

rendezvous = import_module("kinship.rendezvous")  # not installed where types are checked


def _fetched(request: Callable[[], Any]) -> Batch:
    return looped(lambda: request().get())


class Readers:
    """Every interface and every baseline, with the same group."""

    def __init__(self, stack: ExitStack, size: int, rounds: int) -> None:
        enter = stack.enter_context
        self._size, self._rounds = size, rounds
        peer, self._server = enter(open_peer()), enter(run_redis())
        seed = peer.call(Services.start)
        peer.call(Services.host, GROUP.decode(), size)
        self._in_threads = enter(get_coordinator(url_of(seed), "in-threads"))
        self._in_asyncio, self._run = enter(open_in_asyncio(url_of(seed)))
        self._in_trio, _ = enter(open_in_trio(seed))
        self._in_tooz = enter(open_in_tooz(url_of(seed)))
        self._members = self._in_threads.get_members(GROUP).get()
        assert len(self._members) == size

        self._redis = enter(open_in_tooz(self._server.tooz_url))
        self._redis.create_group(GROUP).get()
        for member in self._members:  # one connection stands in for all members
            self._redis._member_id = member.encode()
            self._redis.heartbeat()
            self._redis.join_group(GROUP, CAPABILITIES).get()

        self._kinship_reads: dict[str, Callable[[], object]] = {}
        if size <= MAX_KINSHIP_NODES:
            key = generate_key()
            node = enter(import_module("kinship.blocking").Cluster(kinship_config("reader", key)))
            node.join([peer.call(Services.start_kinship, key, size - 1)])
            wait_until(lambda: len(node.members()) == size, "kinship's members")
            self._kinship_reads = {
                "get_members": node.members,
                "get_members_with_capabilities": node.members,
                "get_member_capabilities": partial(node.member, "reader"),
            }

    def _compare(self, batches: dict[str, Batch]) -> Timings:
        return compare(batches, self._rounds, [self._server.pid], seconds=0.005)

    def _read_capabilities_from_redis(self) -> list[object]:
        members = self._redis.get_members(GROUP).get()
        requests = [self._redis.get_member_capabilities(GROUP, member) for member in members]
        return [request.get() for request in requests]

    def compare_read(self, method: str, *arguments: bytes) -> Iterator[Row]:
        def bind(reader: object) -> Callable[[], Any]:
            return partial(getattr(reader, method), *arguments)

        batches = {
            "asyncio": awaited(self._run, bind(self._in_asyncio)),
            "threads": _fetched(bind(self._in_threads)),
            "trio": looped(bind(self._in_trio)),
            "tooz": _fetched(bind(self._in_tooz)),
        }
        if hasattr(self._redis, method):
            batches[REDIS] = _fetched(bind(self._redis))
        else:
            batches[REDIS] = looped(self._read_capabilities_from_redis)
        baseline = REDIS
        if method in self._kinship_reads:
            baseline = KINSHIP
            batches[KINSHIP] = looped(self._kinship_reads[method])
        timings = self._compare(batches)
        for host in ("asyncio", "threads", "trio"):
            yield timings.row(f"`{method}`, {host}, {self._size:,} members", host, baseline)
        yield timings.row(f"`{method}`, tooz, {self._size:,} members", "tooz", REDIS)

    def compare_watches(self) -> Iterator[Row]:
        for driver in (self._in_tooz, self._redis):
            driver.watch_join_group(GROUP, lambda event: None)
        timings = self._compare(
            {
                "run_watchers": looped(self._in_tooz.run_watchers),
                REDIS: looped(self._redis.run_watchers),
            }
        )
        yield timings.row(f"`run_watchers`, tooz, {self._size:,} members", "run_watchers", REDIS)

    def compare_owners(self) -> Iterator[Row]:
        """No key repeats, so that no cache helps."""
        with closing(self._in_threads.views(GROUP)) as views:
            view = views.get()
        keys, members = (f"user:{number}" for number in count()), self._members
        timings = self._compare(
            {
                "owner": looped(lambda: owner(members, next(keys))),
                "View.owner": looped(lambda: view.owner(next(keys))),
                RENDEZVOUS: looped(lambda: rendezvous.owner(next(keys), members)),
            }
        )
        for name in ("owner", "View.owner"):
            yield timings.row(f"`{name}`, {self._size:,} members", name, RENDEZVOUS)


def measure(extent: Extent) -> Iterator[Row]:
    for size in extent.choose([3], [10, 1000], [50, 10_000]):
        with ExitStack() as stack:
            readers = Readers(stack, size, extent.rounds)
            yield from readers.compare_read("get_members", GROUP)
            yield from readers.compare_read("get_members_with_capabilities", GROUP)
            yield from readers.compare_read("get_member_capabilities", GROUP, b"member-0")
            yield from readers.compare_watches()
            yield from readers.compare_owners()
    batches = {
        "shard_of": looped(lambda: shard_of("user:1", 256)),
        "one hash of kinship": looped(lambda: rendezvous.weight("user:1", "member") % 256),
    }
    yield compare(batches, extent.rounds).row("`shard_of`", *batches)
