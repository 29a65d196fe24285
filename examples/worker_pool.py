"""A pool of workers that split jobs among themselves: no server, no queue, no lock.

Each worker is a process and a group member. Rendezvous hashing (`View.owner`) assigns the jobs, so workers
with the same view agree without communicating. Each worker advertises its job count in its capabilities. A
job may briefly have two owners while views differ; `run_shards` adds a handover for jobs that need one.

    python examples/worker_pool.py

This starts the workers, kills one, and prints the job counts before and after. The exit status is 0 if all
jobs were assigned both times and no surviving worker's count fell.
"""

from __future__ import annotations

import argparse
import subprocess
import sys

import trio

from gossipgroups import Coordinator, open_coordinator

GROUP = "workers"
TIMEOUT = 60.0
"""Seconds to wait for the pool to balance and rebalance."""


async def work(member_id: str, seed: str, jobs: int) -> None:
    """Run one worker until standard input is closed."""
    async with open_coordinator(member_id, seeds=[seed]) as coordinator, trio.open_nursery() as nursery:
        nursery.start_soon(share, coordinator, member_id, jobs)
        await trio.to_thread.run_sync(sys.stdin.read, abandon_on_cancel=True)
        nursery.cancel_scope.cancel()


async def share(coordinator: Coordinator, member_id: str, jobs: int) -> None:
    """Take a share of the jobs, and rebalance whenever a worker joins or leaves."""
    await coordinator.join_group(GROUP, {"jobs": 0, "among": 0})
    async for view in coordinator.views(GROUP):
        if view.joined or view.left:
            mine = [job for job in range(jobs) if view.owner(job) == member_id]
            # A real worker would start and stop jobs here.
            await coordinator.update_capabilities(GROUP, {"jobs": len(mine), "among": len(view.members)})


async def balanced(coordinator: Coordinator, workers: int) -> dict[str, int]:
    """Wait until the jobs are split among `workers` members, and return each member's job count."""
    views = coordinator.views(GROUP)
    while True:
        shares = (await anext(views)).capabilities
        if [share["among"] for share in shares.values()] == [workers] * workers:
            return {member: share["jobs"] for member, share in shares.items()}


async def show(workers: int, jobs: int) -> bool:
    """Start the workers, kill one, and check that its jobs are reassigned."""
    processes: dict[str, subprocess.Popen[bytes]] = {}
    async with open_coordinator("pool", seeds=()) as coordinator:  # observes without joining
        await coordinator.create_group(GROUP)
        try:
            for number in range(1, workers + 1):
                name = f"worker-{number}"
                arguments = [name, "--seed", str(coordinator.node.address), "--jobs", str(jobs)]
                processes[name] = subprocess.Popen(
                    [sys.executable, __file__, "--worker", *arguments], stdin=subprocess.PIPE
                )
            with trio.fail_after(TIMEOUT):
                before = await balanced(coordinator, workers)
                print(f"{workers} workers share {jobs} jobs:")
                for member, share in before.items():
                    print(f"  {member}  {share:5}")

                processes[f"worker-{workers}"].kill()
                print(f"worker-{workers} is killed:")
                after = await balanced(coordinator, workers - 1)
                for member, share in after.items():
                    print(f"  {member}  {share:5}  {share - before[member]:+}")
        finally:
            for process in processes.values():
                process.communicate()  # closing standard input makes the worker leave and exit
    complete = sum(before.values()) == sum(after.values()) == jobs
    return complete and all(after[member] >= before[member] for member in after)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Workers split jobs by rendezvous hashing over a group.")
    parser.add_argument("--workers", type=int, default=4, help="how many processes (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=1000, help="how many jobs (default: %(default)s)")
    parser.add_argument(
        "--worker", metavar="NAME", help="run a single worker with this name (used internally)"
    )
    parser.add_argument("--seed", metavar="HOST:PORT", help="with --worker: the address of any coordinator")
    options = parser.parse_args()
    if options.worker:
        trio.run(work, options.worker, options.seed, options.jobs)
    else:
        sys.exit(not trio.run(show, options.workers, options.jobs))
