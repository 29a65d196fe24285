"""The entry point `python -m sims`: lists the scripts, and runs scenarios."""

from __future__ import annotations

import click

from sims.run.command import run

PROGRAM = "python -m sims"
SCRIPTS = {
    "Simulations, in virtual time": {
        "sims run": "simulate your own scenario; start here",
        "sims.explore": "search fault schedules for protocol bugs",
        "sims.replay": "trace a schedule and check all invariants",
        "sims.scorecard": "compare everyday situations with releases",
        "sims.endurance": "run coordinators under faults for days",
        "sims.leases": "check that majority leases hold on a network",
        "sims.fuzz": "feed malformed datagrams to nodes",
        "sims.fuzz.guided": "fuzz with coverage guidance",
        "sims.fuzz.corpus": "record the fuzzer's corpus",
    },
    "Experiments: simulations that generate docs/results.md": {
        "sims.report": "render experiment results as a web page",
        "sims.experiments": "run the experiments of docs/results.md",
        "sims.experiments.swim": "reproduce the SWIM paper",
        "sims.experiments.lifeguard": "reproduce the Lifeguard paper",
        "sims.experiments.rapid": "reproduce the Rapid paper",
        "sims.experiments.rapid_crash": "only its ten crashes among 1,000 nodes",
        "sims.experiments.convergence": "convergence time of one change",
        "sims.experiments.churn": "continuous joins and leaves",
        "sims.experiments.floods": "floods of hosted members",
        "sims.experiments.deployment": "rolling deployments of up to 2,000 nodes",
        "sims.experiments.large_job": "one job that hundreds of nodes share",
        "sims.experiments.rollout": "rollouts of shards that are slow to load",
        "sims.experiments.updates": "continuous capability updates",
        "sims.experiments.detection": "crash detection under loss and stalls",
        "sims.experiments.crashes": "crash detection by cluster size",
        "sims.experiments.lossy": "false suspicions in hours of packet loss",
        "sims.experiments.regions": "a cluster on five continents",
        "sims.experiments.overload": "recovery from CPU starvation",
        "sims.experiments.partition": "recovery from partitions",
        "sims.experiments.restarts": "restarts among many tombstones",
        "sims.experiments.ablation": "the gain from each mechanism",
        "sims.experiments.tuning": "the effect of each setting",
        "sims.experiments.plan": "the accuracy of `gossipgroups plan`",
    },
    "Tests of real processes": {
        "sims.nemesis": "check the guarantees under random faults",
    },
    "Benchmarks, which measure this machine": {
        "sims.run.real": "compare a scenario with real processes",
        "sims.run.speedup": "compare a scenario's CPU time with sims.replay",
        "sims.soak": "detect leaks under sustained load",
        "sims.loopback": "benchmark real processes on this machine",
        "sims.peers": "compare with Serf and kinship",
        "sims.partitioner": "benchmark tooz partitioners",
        "sims.bulk": "benchmark thousands of concurrent joins",
        "sims.capacity": "measure the memory of full tables",
        "sims.cost": "measure the CPU time per datagram",
        "sims.sealing": "measure the cost of encryption",
        "sims.speed": "measure the simulator",
    },
}


class _Main(click.Group):
    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Show the whole help of `run`, which is the only subcommand."""
        run.format_help(click.Context(run, ctx, "run"), formatter)
        formatter.write(f"\n`{PROGRAM}` without arguments lists the other simulations and benchmarks.\n")


@click.group(cls=_Main, commands=[run], invoke_without_command=True)
@click.pass_context
def main(context: click.Context) -> None:
    """List the scripts, unless a subcommand is given."""
    if context.invoked_subcommand is None:
        width = max(len(script) for scripts in SCRIPTS.values() for script in scripts)
        for title, scripts in SCRIPTS.items():
            click.echo(title)
            for script, purpose in scripts.items():
                click.echo(f"  python -m {script:{width}}  {purpose}")
            click.echo()
        click.echo("Add --help to a command for its options.")


if __name__ == "__main__":
    main(prog_name=PROGRAM)
