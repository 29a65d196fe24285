"""Agents that share a changing set of tenants, delegate tasks by skill, and elect a planner. Start several:

python examples/fleet.py ada summarise code
gossipgroups ask agents add-tenant '"acme"' --to ada
"""

import argparse
import asyncio
import itertools
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import gossipgroups as gg

AGENTS, TENANT, SKILLS = "agents", "tenant/", ("summarise", "code", "search")  # a tenant is an empty group


class Agent:
    """One member of the fleet."""

    def __init__(self, coordinator: gg.BlockingCoordinator, skills: list[str]) -> None:
        self.peers, self.skills, self.load, self.tenants = coordinator, skills, 0, gg.KeySet[str]()
        self.done: dict[object, int] = {}  # the tasks that each tenant has finished since it moved here

    async def run(self, report: Callable[[str, int], None]) -> None:
        self.peers.answer(AGENTS, "task", self.run_task)
        self.peers.answer(AGENTS, "add-tenant", partial(self.change_tenant, self.peers.create_group))
        self.peers.answer(AGENTS, "drop-tenant", partial(self.change_tenant, self.peers.delete_group))
        self.peers.answer_owner(AGENTS, "progress", lambda sender, value, target: self.done[target.shard_key])
        await self.peers.join_group(AGENTS, {"skills": self.skills, "load": 0}, create=True)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(gg.run_keys(self.peers, AGENTS, self.tenants, self.serve_tenant))
            tasks.create_task(gg.run_in_one(self.peers, AGENTS, partial(self.plan, report)))
            while True:
                groups = await self.peers.get_groups()  # a local read
                self.tenants.replace(name.removeprefix(TENANT) for name in groups if name.startswith(TENANT))
                await asyncio.sleep(1)

    async def change_tenant(self, change: Callable[[str], Awaitable[bool]], sender: str, name: str) -> None:
        with suppress(gg.GroupAlreadyExists, gg.GroupNotCreated):
            await change(TENANT + name)

    async def run_task(self, sender: str, task: str) -> str:
        self.add_load(1)
        try:
            return await asyncio.sleep(0.5, f"{task}: done")  # a real agent would call its model here
        finally:
            self.add_load(-1)

    def add_load(self, change: int) -> None:
        self.load += change
        _ = self.peers.update_capabilities(AGENTS, {"skills": self.skills, "load": self.load})  # no wait

    async def serve_tenant(self, tenant: str) -> None:
        self.done[tenant] = 0
        try:
            for skill in itertools.cycle(SKILLS):
                self.done[tenant] += await self.delegate(skill, f"{skill} for {tenant}")
                await asyncio.sleep(1)
        finally:
            del self.done[tenant]

    async def delegate(self, skill: str, task: str) -> bool:
        """Try the agents that have the skill, least busy first. One that times out may still run the task."""
        agents = await self.peers.get_members_with_capabilities(AGENTS)
        for _, name in sorted((one["load"], name) for name, one in agents.items() if skill in one["skills"]):
            if (await self.peers.ask(AGENTS, "task", task, to=name)).values:
                return True
        return False

    async def plan(self, report: Callable[[str, int], None]) -> None:
        while True:
            for tenant in sorted(self.tenants):
                with suppress(gg.AskFailed):  # the next round asks again
                    report(tenant, await self.peers.ask_owner(AGENTS, "progress", shard_key=tenant))
            await asyncio.sleep(2)


async def main(name: str, skills: list[str], url: str) -> None:
    async with gg.get_coordinator(url, name) as coordinator:
        await Agent(coordinator, skills).run(lambda tenant, done: print(f"{tenant}: {done} done", flush=True))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Run one agent. Ctrl-C or SIGTERM hands its work over.")
    parser.add_argument("name", help="this agent's member id")
    parser.add_argument("skills", nargs="+", choices=SKILLS, help="the tasks that it accepts")
    parser.add_argument("--url", default="gossip://", help="the cluster (default: %(default)s)")
    with suppress(KeyboardInterrupt):
        asyncio.run(main(**vars(parser.parse_args())))
