"""Readiness and drains. `tests/jobs/api/test_share.py` tests their rules."""

from functools import partial

import gossipgroups as gg
from tests.conformance.hosts import Host, on
from tests.conformance.shards import Shards


@on(Host)
async def test_drained_call_returns_after_its_cleanup(host):
    async def serve(member, shard):
        gg.share_state(shard)
        await shards.consume(member, shard)

    def run_shards(member, share):
        return host.spawn(partial(host.run_shards, member, "g", 2, partial(serve, member), share=share))

    shards, old, new = Shards(host), gg.Share(needs_state=True), gg.Share(needs_state=True)
    a, b = await host.start("a", "b")
    for member in (a, b):
        await member.join_group("g", create=True)
    call = run_shards(a, old)
    await host.until(lambda: old.is_ready)
    old.drain(wait="1h")
    run_shards(b, new)
    assert (await call.result(), call.cancelled, old.is_ready) == (None, False, False)
    assert "a" not in shards.owners()
    await host.until(lambda: new.is_ready and shards.owners() == "bb")


@on(Host)
async def test_shard_is_loading_until_each_key_has_shared_its_state_or_ended(host):
    async def serve(key):
        if key == "shares":
            gg.share_state(key)
        started.add(key)
        if key != "returns":
            await host.forever()

    started, share, keys = set(), gg.Share(needs_state=True), gg.KeySet(["shares", "returns", "hangs"], 1)
    (a,) = await host.start("a")
    await a.join_group("g", create=True)
    call = host.spawn(partial(host.run_keys, a, "g", keys, serve, share=share))
    await host.until(lambda: len(started) == 3 and a.stats()["local_shards"]["loading"] == 1)
    assert not share.is_ready
    keys.replace(["shares", "returns"])
    await host.until(lambda: share.is_ready)
    share.drain()
    assert await call.result() is None
