"""Run manifests on a real control plane, and fail on any fault or missed goal of verdict.py.

Needs Linux, root, iproute2 and util-linux. Everything runs in private network, mount and PID namespaces
without a route out, so all processes, interfaces and files except the logs end with this command.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from sims.scorecard.archive import CommitUnavailable
from tests.kubernetes import control_plane, image
from tests.kubernetes.control_plane import CACHE_ADDRESS, CONTROL_ADDRESS, run
from tests.kubernetes.image import EXAMPLES, ROOT
from tests.kubernetes.scenarios import (
    BAD_REVISIONS,
    KILLS,
    PLANNED_MOVES,
    SCENARIOS,
    Installation,
    ScenarioFailed,
)

PROGRAMS = (
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kubectl",
    "coredns",
    "ip",
    "setpriv",
    "tc",
    "unshare",
)
ISOLATE = "setpriv --pdeathsig KILL unshare --net --mount --pid --fork --kill-child --mount-proc"
NAME_SERVERS = {"direct": CONTROL_ADDRESS, "cached": CACHE_ADDRESS}
LEFT_OUT = {"direct": KILLS | {"scale_down"}, "cached": BAD_REVISIONS}
"""A run with both name servers divides these scenarios between them, to save time.

The kills get the cache, which gives the addresses of killed pods to their replacements.
"""


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.kubernetes", description=__doc__)
    parser.add_argument("manifests", nargs="*", type=Path, help="default: those in examples/kubernetes")
    parser.add_argument(
        "--programs", type=Path, required=True, help="directory of the control plane's programs"
    )
    parser.add_argument("--rollouts", type=int, default=1, help="rollouts for each manifest and name server")
    parser.add_argument("--commit", help="run this commit's library and worker, not the working tree's")
    parser.add_argument("--dns", choices=NAME_SERVERS, help="use only this name server")
    parser.add_argument(
        "--scenario",
        action="append",
        choices=SCENARIOS,
        help="play only this one after the first start; repeatable",
    )
    return parser.parse_args()


def main():
    arguments = parse_arguments()
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{arguments.programs.resolve()}:{os.environ['PATH']}"
    if sys.platform != "linux" or os.geteuid() != 0:
        sys.exit("cannot create namespaces: run this on Linux as root")
    if missing := [program for program in PROGRAMS if not shutil.which(program)]:
        sys.exit(f"cannot find {', '.join(missing)}: install them, or correct --programs")
    if os.getpid() != 1:
        sys.exit(run_in_namespaces())

    threading.excepthook = exit_on_thread_error
    (ROOT / "build").mkdir(exist_ok=True)
    logs = Path(tempfile.mkdtemp(prefix="kubernetes-", dir=ROOT / "build"))
    report(f"logs: {logs}")
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")  # for all state, and for `ip netns`
    try:
        image.build(arguments.commit)
    except CommitUnavailable as error:
        sys.exit(str(error))
    control_plane.start(logs)
    # The installations run side by side, because they spend their time waiting for loads and drains.
    faults = []
    threads = [
        threading.Thread(target=play, args=(manifest, dns, plan(arguments, dns), logs, faults), daemon=True)
        for manifest in arguments.manifests or sorted((ROOT / EXAMPLES).glob("*.yaml"), reverse=True)
        for dns in ([arguments.dns] if arguments.dns else NAME_SERVERS)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    report("\n".join([*faults, "FAILED"]) if faults else "no fault or missed goal")
    sys.exit(bool(faults))


def plan(arguments, dns):
    """Return the scenarios for the installations with this name server."""
    left_out = () if arguments.dns else LEFT_OUT[dns]
    scenarios = ["first_start"]
    for scenario in arguments.scenario or (each for each in SCENARIOS if each not in left_out):
        scenarios += [scenario] * (arguments.rollouts if scenario == "rollout" else 1)
    return scenarios


def run_in_namespaces():
    """Run this command again as a PID 1 that dies with this process. The kernel then ends its descendants."""
    environment = {"PATH": os.environ["PATH"]}  # in particular, no proxy and no kubeconfig
    return subprocess.call(
        [*ISOLATE.split(), sys.executable, "-m", __package__, *sys.argv[1:]], env=environment, umask=0o022
    )


def exit_on_thread_error(error):
    threading.__excepthook__(error)
    os._exit(1)


def play(manifest, dns, scenarios, logs, faults):
    """Play the scenarios in order until one has a fault. Add that, and each missed goal, to `faults`."""
    name = f"{manifest.stem}-{dns}"
    installation = Installation(manifest, name, NAME_SERVERS[dns], logs / name)
    for scenario in scenarios:
        start = time.time()
        try:
            getattr(installation, scenario)()
            installation.wait_until_settled()
        except (ScenarioFailed, TimeoutError) as error:
            faults.append(f"{name} {scenario}: {error}")
            report(f"{name} {scenario}: failed")
            break
        history, end = installation.history(), time.time()
        cost = history.cost(start, end)
        report(f"{name} {scenario}: {end - start:.0f} s, {cost}")
        if scenario in PLANNED_MOVES | KILLS:
            missed = cost.missed_goals(is_planned=scenario in PLANNED_MOVES)
            faults.extend(f"{name} {scenario}: {goal}" for goal in missed)
        if history.faults():
            break
    installation.scale_to_zero()
    faults.extend(f"{name}: {fault}" for fault in installation.history().faults())


def report(line):
    print(f"{line}\n", end="", flush=True)  # one write, so that the threads' lines do not mix


main()
