"""Runs a scenario on the network of `gossipgroups.testing`, with a program on every host."""

import logging
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stdout
from dataclasses import asdict, replace
from functools import partial

import trio

from gossipgroups.cli.simulate import variables
from gossipgroups.cli.simulate.naming import listed
from gossipgroups.cli.simulate.network import ScenarioNetwork
from gossipgroups.cli.simulate.observer import Observer
from gossipgroups.cli.simulate.programs import Program, workload
from gossipgroups.cli.simulate.result import Result
from gossipgroups.cli.simulate.scenario import SUSPENDED, Change, Outage, Scenario, node_name, sides_of
from gossipgroups.cli.simulate.waits import VotesByHost, Waits
from gossipgroups.errors import first_exception
from gossipgroups.testing import NotSimulated
from gossipgroups.testing.cluster import Cluster
from gossipgroups.testing.schedule import run_in_virtual_time, runner_of

WRONG_BACKEND = ("no running event loop", "requires trio", "awaited in asyncio", "unrecognized yield")
"""Parts of the errors that a program raises in the wrong async library."""


def simulate(
    scenario: Scenario,
    seed: int,
    program: Program | None = None,
    *,
    record: bool = False,
    on_second: Callable[[], None] | None = None,
) -> Result:
    """Run a scenario with `program`, or the built-in workload. `on_second` is called every virtual second."""
    sockets = program is not None and program.sockets
    wait_warnings: list[str] = []
    environment = variables.for_workload() if program is None else variables.for_program(scenario)
    with (
        _silenced(),
        variables.applied(environment),
        ScenarioNetwork(scenario, seed, sockets=sockets) as network,
    ):
        function, backend = (partial(workload, scenario), "trio") if program is None else program.load()
        observer = Observer(scenario, seed, network.traffic, is_custom=program is not None, record=record)
        run = runner_of(network, backend)
        cluster = Cluster(network, network.hosts, run, function, recorder=observer.recorder, keep_going=True)
        try:
            run_in_virtual_time(
                seed,
                partial(cluster.run, partial(_play, scenario, network, cluster, on_second, wait_warnings)),
            )
        except BaseExceptionGroup as group:  # trio wraps Ctrl-C
            raise first_exception(group) from None
    result = observer.finish(network.trace.hexdigest())
    if "preset" in scenario.stated and variables.has_refused_preset(result):
        # The preset still times the warm-up and the faults, which a program with `Config.wan()` needs.
        scenario = replace(scenario, stated=scenario.stated - {"preset"})
        return simulate(scenario, seed, program, record=record, on_second=on_second)
    result.has_own_config = bool(network.configs - {scenario.config})
    if result.exceptions and cluster.errors:
        _, _, first_error = cluster.errors[0]
        result.traceback = _format_traceback(first_error)
    if (
        backend != "threads"
        and "" in result.groups
        and any(text in result.traceback for text in WRONG_BACKEND)
    ):
        other = "asyncio" if backend == "trio" else "trio"
        if program is not None and program.backend is None:  # the guess was wrong
            return simulate(
                scenario, seed, replace(program, backend=other), record=record, on_second=on_second
            )
        raise NotSimulated(f"it seems to use {other}; pass --backend {other}\n{result.traceback.rstrip()}")
    if program is not None:
        result.warnings = list(_warnings(scenario, network, observer, result))
    result.warnings += wait_warnings
    return result


def _format_traceback(error: BaseException) -> str:
    """Format an exception from the program's first frame onwards."""
    frames = error.__traceback__
    while (
        frames
        and frames.tb_next
        and frames.tb_frame.f_globals.get("__name__", "").startswith("gossipgroups.")
    ):
        frames = frames.tb_next
    return "".join(traceback.format_exception(type(error), error, frames))


@contextmanager
def _silenced() -> Iterator[None]:
    """Keep a program's output and the expected warnings out of the summary."""
    logger, handler = logging.getLogger("gossipgroups"), logging.NullHandler()
    propagated, logger.propagate = logger.propagate, False
    logger.addHandler(handler)
    try:
        with redirect_stdout(sys.stderr):
            yield
    finally:
        logger.removeHandler(handler)
        logger.propagate = propagated


async def _play(
    scenario: Scenario,
    network: ScenarioNetwork,
    cluster: Cluster,
    on_second: Callable[[], None] | None,
    wait_warnings: list[str],
) -> None:
    next_second = 1
    waits = Waits()
    suspended: set[str] = set()

    def read_votes() -> VotesByHost:
        handles = cluster.recorder.running_handles()
        return [(host, handle.status.stats.votes) for host, handle in handles if host not in suspended]

    async def sleep_until(time: float) -> None:
        nonlocal next_second
        while next_second < scenario.warm_up + time:  # also without a callback, to keep the task order
            await trio.sleep_until(next_second)
            waits.add(next_second - scenario.warm_up, read_votes())
            next_second += 1
            if on_second is not None:
                on_second()
        if trio.current_time() < scenario.warm_up + time:
            await trio.sleep_until(scenario.warm_up + time)

    cuts: list[frozenset[int]] = []
    lossy: list[Outage] = []
    for change in scenario.changes():
        await sleep_until(change.time)
        if change.outage.kind == "cut":
            (cuts.append if change.is_start else cuts.remove)(change.outage.slots)
            network.partition(*(map(node_name, side) for side in sides_of(cuts)))
        elif change.outage.kind == "lossy":
            (lossy.append if change.is_start else lossy.remove)(change.outage)
            network.set_losses(lossy)
        else:
            for slot in sorted(change.outage.slots):
                _apply(cluster, change, node_name(slot))
                if change.outage.kind in SUSPENDED:
                    (suspended.add if change.is_start else suspended.discard)(node_name(slot))
    await sleep_until(scenario.duration)
    wait_warnings += waits.warnings(read_votes())
    cluster.recorder.close()


def _apply(cluster: Cluster, change: Change, host: str) -> None:
    kind = change.outage.kind
    if not change.is_start:
        (cluster.resume if kind in SUSPENDED else cluster.start)(host)
    elif kind in SUSPENDED:
        cluster.pause(host, busy=kind == "busy")
    elif kind == "stop":
        cluster.stop(host)
    else:
        cluster.crash(host, silent=kind == "power_off")


def _warnings(
    scenario: Scenario, network: ScenarioNetwork, observer: Observer, result: Result
) -> Iterator[str]:
    if observer.recorder.warning:
        yield observer.recorder.warning
    if vacuity := observer.recorder.vacuity.find_no_cluster():
        yield vacuity.text
    if observer.exits:
        hosts = listed([host for host in network.hosts if host in observer.exits])
        yield (
            f"the program ended by itself on {hosts}, first at {min(observer.exits.values()):.3f} s. It is "
            "restarted only if it reached no seed, or when a fault ends"
        )
    if "" in result.groups:
        yield "the program joined no group"
    wanted = asdict(scenario.config)
    fields = {
        name for config in network.configs for name, value in asdict(config).items() if value != wanted[name]
    }
    if fields:
        yield (
            f"the program's Config differs from the scenario's in {listed(sorted(fields))}. The program's "
            "applies; pass the same values to --preset and --set, which also time the warm-up and the faults"
        )
