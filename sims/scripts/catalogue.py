"""Every script, with its purpose, its rough duration on two idle cores, and its quick form."""

import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

MINUTE, HOURS = 60, 7200
LONG = 90
"""A script whose default run takes more seconds than this needs a quick form that does not."""


@dataclass(frozen=True, slots=True)
class Script:
    """Durations are in seconds. Most default durations of long scripts are extrapolated from smaller runs."""

    purpose: str
    seconds: int
    quick_seconds: int | None = None
    quick_options: str = ""
    """The arguments that `--quick` stands for. Experiments interpret that flag themselves."""
    quick_form: str = "--quick"
    """The arguments of a run that takes `quick_seconds`."""


SCRIPTS = {
    "Simulations, in virtual time": {
        "sims run": Script("your own scenario of faults", 3),
        "sims.explore": Script(
            "search for protocol bugs", 20 * MINUTE, 30, "--seeds 30 --large-share 0 --no-coverage"
        ),
        "sims.replay": Script("trace and check a schedule file", 3),
        "sims.jobs": Script("search for bugs in jobs", 60),
        "sims.scorecard": Script("compare with earlier releases", 3 * MINUTE, 20, "--max-nodes 6"),
        "sims.repair": Script("time and bytes of large repairs", 60),
        "sims.endurance": Script("days under one fault, or churn", 13 * MINUTE, 25, "--hours 2"),
        "sims.overlaps": Script("jobs that run twice or are idle", 3 * MINUTE, 15, "--workers 3 --runs 1"),
        "sims.leases": Script("whether majority leases hold", 30),
        "sims.fuzz": Script("malformed datagrams", 10),
        "sims.fuzz.guided": Script("coverage-guided fuzzing", 2 * MINUTE, 10, "-runs=10000"),
        "sims.fuzz.corpus": Script("record the fuzzer's corpus", 2),
    },
    "Experiments, which write tables and a plot": {
        "sims.report": Script("show their results as a web page", 3),
        "sims.experiments": Script("all experiments in docs/results", HOURS, 40, quick_form="swim --quick"),
        "sims.experiments.swim": Script("reproduce the SWIM paper", 20 * MINUTE, 40),
        "sims.experiments.lifeguard": Script("reproduce the Lifeguard paper", HOURS, 45),
        "sims.experiments.rapid": Script("reproduce the Rapid paper", HOURS, 45),
        "sims.experiments.convergence": Script("convergence time of one change", HOURS, 45),
        "sims.experiments.churn": Script("continuous joins and leaves", 40 * MINUTE, 20),
        "sims.experiments.floods": Script("floods of hosted members", 3 * MINUTE, 3),
        "sims.experiments.deployment": Script("deployments of up to 2,000 nodes", HOURS, 5),
        "sims.experiments.large_job": Script("one job on hundreds of nodes", 40 * MINUTE, 10),
        "sims.experiments.rollout": Script("shards that are slow to load", 20 * MINUTE, 10),
        "sims.experiments.periodic": Script("extra and missed periodic runs", 10 * MINUTE, 10),
        "sims.experiments.updates": Script("continuous capability updates", 20 * MINUTE, 10),
        "sims.experiments.detection": Script("crashes under loss and stalls", HOURS, 30),
        "sims.experiments.partition": Script("recovery from partitions", 30 * MINUTE, 40),
        "sims.experiments.ablation": Script(
            "the gain from each mechanism", 20 * MINUTE, 30, quick_form="--quick --max-nodes 8"
        ),
        "sims.experiments.tuning": Script("the effect of each setting", 5 * MINUTE, 20),
        "sims.experiments.plan": Script("accuracy of `gossipgroups plan`", 20 * MINUTE, 10),
    },
    "Tests of real processes": {
        "sims.nemesis run": Script("guarantees under random faults", 90),
        "sims.nemesis plant": Script("show that its checks can fail", 10 * MINUTE, 10, "alternation"),
        "sims.hostile": Script("floods, forgeries and replays", 5 * MINUTE, 60, "--seconds 4"),
        "sims.soak": Script("memory leaks under load", 20 * MINUTE, 90, "--minutes 1"),
    },
    "Benchmarks, which measure this machine": {
        "sims.peers": Script(
            "compare with Serf and kinship",
            7 * MINUTE,
            60,
            "--nodes 4 --rounds 1 --drain 2 --window 5 --hold 2",
        ),
        "sims.interfaces": Script(
            "each feature beside a baseline", 15 * MINUTE, 60, "summary --size small --rounds 1"
        ),
        "sims.calling": Script("failed calls, beside HAProxy", 10 * MINUTE, 60, "--rounds 1 --seconds 3"),
        "sims.hosted": Script(
            "thousands of hosted members",
            3 * MINUTE,
            30,
            "--per-process 10 --members 1000 --rate 100 --seconds 2",
        ),
        "sims.capacity": Script("memory of full tables", 20),
    },
}
BY_NAME = {name: script for section in SCRIPTS.values() for name, script in section.items()}
FIRST = {
    "sims run": "what a fault does to a cluster",
    "sims.experiments.swim": "the SWIM paper, with a plot",
    "sims.report": "the results so far, as a page",
    "sims.explore": "a search for protocol bugs",
    "sims.scorecard": "whether a change made it worse",
}


def _duration(seconds: int | None, qualifier: str = "") -> str:
    if seconds is None:
        return ""
    if seconds >= HOURS:
        return "hours"
    return qualifier + (f"{seconds / MINUTE:.2g} min" if seconds >= MINUTE else f"{seconds} s")


def listing() -> Iterator[str]:
    """Yield the lines that `python -m sims` prints."""
    yield "Try these first"
    for name, purpose in FIRST.items():
        script = BY_NAME[name]
        command = f"python -m {name}" + f" {script.quick_form}" * bool(script.quick_seconds)
        yield f"  {command:39} {_duration(script.quick_seconds or script.seconds):>5}  {purpose}"
    yield "\nRun any script as `python -m NAME`; --help lists its options. Durations are"
    yield "rough, for two idle cores: by default, and in the quick form, which a long"
    yield "script names in its first line. It is usually --quick."
    width = max(map(len, BY_NAME))
    for title, section in SCRIPTS.items():
        yield f"\n{title}"
        for name, script in section.items():
            default, quick = _duration(script.seconds), _duration(script.quick_seconds)
            yield f"  {name:{width}} {default:>7} {quick:>7}  {script.purpose}"


def announce(name: str, size: str) -> None:
    """Print the first line of a long script, to stderr: the size of this run, and the quick form."""
    line = f"Running {size}."
    if (script := BY_NAME.get(name)) and "--quick" not in sys.argv:
        line += (
            f" The default run takes {_duration(script.seconds, 'about ')}, and "
            f"`python -m {name} {script.quick_form}` about {_duration(script.quick_seconds)}."
        )
    print(line, file=sys.stderr, flush=True)


def expand_quick(name: str, arguments: Sequence[str]) -> list[str]:
    """Replace `--quick` with its options. They come first, so that other options override them."""
    others = [argument for argument in arguments if argument != "--quick"]
    return BY_NAME[name].quick_options.split() * ("--quick" in arguments) + others
