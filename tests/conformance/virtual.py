"""Hosts in virtual time, for behaviours that need faults or long waits. They mirror those of `hosts.py`."""

import asyncio
import inspect
import time
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

import gossipgroups as gg
from gossipgroups.process.green_threads import patcher
from gossipgroups.testing import Schedule
from tests.conformance.hosts import Member, Threads


class VirtualHost:
    """Runs async programs under one API: "trio", "asyncio", "threads" or "polled"."""

    def __init__(self, kind):
        self.kind = kind
        self.has_loop = kind in ("trio", "asyncio")

    def __repr__(self):
        return self.kind

    def play(self, schedule, program, **checks):
        schedule.play(self.native(program), backend=self.kind if self.has_loop else "threads", **checks)

    def run(self, behaviour):
        """Run a function to its end, as the only program."""

        async def program(name):
            await behaviour()
            ended.append(name)
            await self.sleep(1e6)

        ended = []
        self.play(Schedule(("a",)), program, ready=lambda up: bool(ended), ready_within=300, within=1)

    @asynccontextmanager
    async def open(self, name, prepare=lambda coordinator: None, seeds=None):
        """Run a coordinator. `prepare` gets it as early as the API allows."""
        bind = "0.0.0.0:7946" if seeds else "127.0.0.1:0"
        if self.kind == "trio":
            async with gg.open_coordinator(name, bind=bind, seeds=seeds, start_alone=True) as coordinator:
                prepare(coordinator)
                yield Member(self, coordinator)
        else:
            url = f"gossip://?bind={bind}&start_alone=true"
            prepare(coordinator := gg.get_coordinator(url, name, seeds=seeds, polled=self.kind == "polled"))
            async with self.enter(coordinator) as member:
                yield member

    @asynccontextmanager
    async def enter(self, coordinator):
        if self.has_loop:
            async with coordinator:
                yield Member(self, coordinator)
        else:
            with coordinator:
                yield Member(self, coordinator)

    def native(self, function):
        return function if self.has_loop else Threads().native(function)

    async def result(self, call):
        if not self.has_loop:
            return call.get()
        return await call if inspect.isawaitable(call) else call

    async def sleep(self, seconds):
        if self.has_loop:
            await (trio if self.kind == "trio" else asyncio).sleep(seconds)
        else:
            time.sleep(seconds)

    async def serve(self, member, seconds):
        """Let time pass, and callbacks run."""
        await self.sleep(seconds)
        if self.kind == "polled":
            member.run_callbacks()


def hosts(*kinds):
    """Repeat a test for these kinds of `host`, by default all."""
    skip = pytest.mark.skipif(patcher() is not None, reason="green threads cannot be simulated")
    kinds = kinds or ("trio", "asyncio", "threads", "polled")
    return pytest.mark.parametrize("host", [pytest.param(VirtualHost(k), id=k, marks=skip) for k in kinds])


def simulated(*kinds):
    """Turn an async behaviour into a test for each kind of host."""

    def decorate(behaviour):
        def test(**fixtures):
            fixtures["host"].run(partial(behaviour, **fixtures))

        test.__signature__ = inspect.signature(behaviour)
        return hosts(*kinds)(test)

    return decorate
