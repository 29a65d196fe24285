"""The application of the search for requests, for trio or asyncio and for threads."""

import asyncio
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import trio

import gossipgroups as gg
from sims.jobs.requests.ledger import SHARDS, TIMEOUT, WORK, Ledger

HUNG_KEY, HUNG_CALLERS, HANG = "hung", 20, 12.0
Caller = Callable[..., Any]


def callers(ledger: Ledger, ask_owners: Caller, ask_members: Caller, ask_hung: Caller) -> list[Caller]:
    """One caller's handlers never wait, so that it is not busy during the moment of a handover."""
    hung = [ask_hung] * HUNG_CALLERS * ledger.has_hung_key
    return [ask_owners, ask_owners, partial(ask_owners, (0.0,)), ask_members, *hung]


async def run_async(ledger: Ledger, library: Any, host: str) -> None:
    async def job(shard: int) -> None:
        with ledger.job(process, shard):
            await library.Event().wait()

    async def handle(sender: str, value: Any, target: gg.Target | None = None) -> object:
        if value == HUNG_KEY:
            return await library.sleep(HANG)
        with ledger.handler(process, value[0], target):
            await library.sleep(value[1])
            if nested := ledger.nested_value(value, target):
                with ledger.judging(nested[0]):
                    await me.ask_owner("g", "t", nested, shard_key=nested[0], timeout=TIMEOUT)
        return [value[0], process]

    async def ask_hung() -> None:
        while ledger.keeps_asking:
            with suppress(gg.AskFailed):
                await me.ask_owner("g", "t", HUNG_KEY, shard_key=HUNG_KEY, timeout=TIMEOUT)

    async def ask_owners(work: Sequence[float] = WORK) -> None:
        while ledger.keeps_asking:
            with ledger.call(work) as (value, replies):
                replies.append(await me.ask_owner("g", "t", value, shard_key=value[0], timeout=TIMEOUT))
            await library.sleep(0.1)

    async def ask_members() -> None:
        while ledger.keeps_asking:
            with ledger.plain_call() as (value, member, results):
                results.append(await me.ask("g", "t", value, to=member, timeout=TIMEOUT))
            await library.sleep(0.2)

    async def follow_schedule() -> None:
        while True:
            if host in ledger.absent:
                await me.leave_group("g")
                await library.sleep(1)
                ledger.absent.discard(host)
                await me.join_group("g")
            await library.sleep(0.25)

    options: dict[str, Any] = {"bind": "0.0.0.0:7946", "seeds": "a:7946", "start_alone": True}
    options["config"] = config = ledger.config_of(host)
    me: Any
    tasks: Any
    async with gg.open_coordinator(host, **options) if library is trio else open_blocking(host, config) as me:
        process = me.node.node_id.hex()
        me.answer_owner("g", "t", handle)
        me.answer("g", "t", handle)
        while ledger.is_ageing:
            await library.sleep(0.25)
        await me.join_group("g", create=True)
        functions = callers(ledger, ask_owners, ask_members, ask_hung) if host == "a" else [follow_schedule]
        async with trio.open_nursery() if library is trio else asyncio.TaskGroup() as tasks:
            for function in functions:
                tasks.start_soon(function) if library is trio else tasks.create_task(function())
            await gg.run_shards(me, "g", SHARDS, job)


def open_blocking(host: str, config: gg.Config) -> gg.BlockingCoordinator:
    return gg.get_coordinator("gossip://a:7946?bind=0.0.0.0:7946&start_alone=true", host, config=config)


def run_threads(ledger: Ledger, host: str) -> None:
    def job(shard: int, stop: threading.Event) -> None:
        with ledger.job(process, shard):
            stop.wait()

    def handle(sender: str, value: Any, target: gg.Target | None = None) -> object:
        if value == HUNG_KEY:
            time.sleep(HANG)
            return None
        with ledger.handler(process, value[0], target):
            time.sleep(value[1])
            if nested := ledger.nested_value(value, target):
                with ledger.judging(nested[0]):
                    me.ask_owner("g", "t", nested, shard_key=nested[0], timeout=TIMEOUT).get()
        return [value[0], process]

    def ask_hung() -> None:
        with suppress(gg.AskFailed):
            me.ask_owner("g", "t", HUNG_KEY, shard_key=HUNG_KEY, timeout=TIMEOUT).get()

    def ask_owners(work: Sequence[float] = WORK) -> None:
        with ledger.call(work) as (value, replies):
            replies.append(me.ask_owner("g", "t", value, shard_key=value[0], timeout=TIMEOUT).get())
        time.sleep(0.1)

    def ask_members() -> None:
        with ledger.plain_call() as (value, member, results):
            results.append(me.ask("g", "t", value, to=member, timeout=TIMEOUT).get())
        time.sleep(0.2)

    def repeat(function: Caller) -> None:
        while ledger.keeps_asking:
            function()

    with open_blocking(host, ledger.config_of(host)) as me:
        process = me.node.node_id.hex()
        me.answer_owner("g", "t", handle)
        me.answer("g", "t", handle)
        while ledger.is_ageing:
            time.sleep(0.25)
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
