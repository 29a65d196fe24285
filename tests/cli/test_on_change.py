"""`gossipgroups node --on-change`: delivery of views, and supervision of the command."""

import json
import os
import shlex
import signal
from collections import deque
from contextlib import asynccontextmanager
from functools import reduce
from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import wait_all_tasks_blocked

from gossipgroups import Config, View, open_coordinator
from gossipgroups.cli.node import on_change
from gossipgroups.cli.node.on_change import ChangeHandler, Command, coalesce, encode_view, split_command
from gossipgroups.cli.node.reaper import Reaper
from gossipgroups.cli.options import Connection
from gossipgroups.protocol.ids import decode_name
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.testing import SimulatedNetwork
from sims.harness.coordinators import open_coordinators
from tests.support.commands import SECONDS, invoke, running
from tests.support.process import is_running
from tests.support.waiting import free_port, wait_until

LARGER_THAN_A_PIPE = b"x" * 2_000_000


def view_of(group, before, after):
    """Return the view between two mappings from members to their processes."""
    stayed = {member for member, _ in before.items() & after.items()}
    joined, left = frozenset(after.keys() - stayed), frozenset(before.keys() - stayed)
    return View(group, frozenset(after), after, joined, left, converged=True)


@pytest.mark.long
@given(st.lists(st.dictionaries(st.sampled_from("abc"), st.booleans()), min_size=2))
def test_coalesced_view_is_the_difference_between_first_and_last_state(steps):
    states = [{}]
    for number, step in enumerate(steps):
        states.append({name: number if new else states[-1].get(name, number) for name, new in step.items()})
    views = [view_of("g", *pair) for pair in pairwise(states[1:])]
    assert reduce(coalesce, views) == view_of("g", states[1], states[-1])


def test_view_with_binary_data_is_one_line_of_ascii_json():
    name = decode_name(b"\xff\x1b\n")
    data = encode_view(view_of("é", {"gone": 0}, {name: {b"\x01": float("nan")}}))
    assert data.isascii()
    assert data.count(b"\n") == 1
    assert json.loads(data) == {
        "group_id": "é",
        "members": [name],
        "capabilities": {name: {"01": "nan"}},
        "joined": [name],
        "left": ["gone"],
        "converged": True,
        "busy": [],
        "addresses": {},
    }


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["--on-change", "cat"], "requires --group or --watch"),
        (["--group", "g", "--on-change-timeout", "1s"], "requires --on-change"),
        (["--group", "g", "--on-change", "cat", "--on-change-timeout", "0"], "above 0"),
        (["--group", "g", "--on-change-interval", "1s"], "--on-change-interval requires --on-change"),
        (["--group", "g", "--on-change", "cat", "--on-change-interval", "inf"], "interval must be a number"),
        (["--group", "g", "--on-change", "./no-such-program"], "not found or not executable"),
        (["--group", "g", "--on-change", ""], "not found or not executable"),
        (["--group", "g", "--on-change", "cat 'a"], "no closing quotation"),
        (["--group", "g", "--on-change", "cat 'a'>'b'"], "no shell, so '>' has no effect"),
        (["--group", "g", "--on-change", "tee ~/view"], "no shell, so '~' has no effect"),
    ],
)
def test_unusable_command_is_a_usage_error(arguments, expected):
    result = invoke("node", *arguments)
    assert result.exit_code == 2
    assert expected in result.stderr


@pytest.mark.long
@given(st.lists(st.text()))
def test_quoted_arguments_are_kept(words):
    assert split_command(shlex.join(["sh", *words])) == ["sh", *words]


@pytest.fixture
async def rig(nursery, monkeypatch, request):
    """A handler for groups "a" and "b", whose runs take 10 s and end with the next of `errors`.

    An indirect parameter sets the interval between runs.
    """
    channels = {group: trio.open_memory_channel(100) for group in "ab"}
    states = {group: {} for group in channels}

    async def change(group, members):
        before, states[group] = states[group], dict.fromkeys(members)
        channels[group][0].send_nowait(view_of(group, before, states[group]))
        await wait_all_tasks_blocked()

    async def run(command, data, reaper):
        view = json.loads(data)
        rig.runs.append((trio.current_time(), view["group_id"], "".join(view["joined"])))
        await trio.sleep(10)
        return None, rig.errors.popleft() if rig.errors else None

    rig = SimpleNamespace(runs=[], errors=deque(), printed=[], change=change)
    monkeypatch.setattr(on_change, "_run", run)
    printer = SimpleNamespace(print_line=lambda event, **values: rig.printed.append(values))
    monkeypatch.setattr(on_change, "snapshot_of", lambda coordinator: Snapshot())
    coordinator = SimpleNamespace(views=lambda group: channels[group][1])
    command = Command([], 60, interval=getattr(request, "param", 0))
    nursery.start_soon(ChangeHandler(command, printer, Reaper(), "me").follow, coordinator, "ab", 0)
    return rig


async def test_runs_are_sequential_coalesced_and_fair(rig, autojump_clock):
    for group, members in [("a", "x"), ("a", "xy"), ("b", "p"), ("b", "q"), ("a", "xyz")]:
        await rig.change(group, members)
    await trio.sleep(1000)
    assert rig.runs == [(0, "a", "x"), (10, "b", "q"), (20, "a", "yz")]
    assert rig.printed == []


async def test_failed_run_is_reported_and_retried_with_bounded_backoff(rig, autojump_clock):
    rig.errors += ["exit status 3"] * 8
    await rig.change("a", "x")
    await trio.sleep(1000)
    delays = [1, 2, 4, 8, 16, 32, 60, 60]
    assert [later[0] - earlier[0] - 10 for earlier, later in pairwise(rig.runs)] == delays
    assert rig.printed == [{"group_id": "a", "message": "exit status 3", "seconds": s} for s in delays]
    rig.errors.append("signal 9")
    await rig.change("a", "")
    await trio.sleep(1000)
    assert rig.printed[-1]["seconds"] == 1


async def test_changes_of_a_failed_run_are_repeated_with_the_next_view(rig, autojump_clock):
    rig.errors.append("exit status 3")
    await rig.change("a", "x")
    await rig.change("a", "xy")
    await trio.sleep(1000)
    assert rig.runs == [(0, "a", "x"), (10, "a", "xy")]


@pytest.mark.parametrize("rig", [30], indirect=True)
async def test_interval_separates_all_runs_and_keeps_the_latest_view(rig, autojump_clock):
    rig.errors += [None, None, "exit status 3"]
    for group, members in [("a", "x"), ("a", "xy"), ("b", "p")]:
        await rig.change(group, members)
    await trio.sleep(20)
    await rig.change("a", "xyz")
    await rig.change("b", "q")
    await trio.sleep_until(1000)
    await rig.change("b", "r")
    await trio.sleep(1000)
    assert rig.runs == [(0, "a", "x"), (40, "b", "q"), (80, "a", "yz"), (120, "a", "yz"), (1000, "b", "r")]
    assert [line["seconds"] for line in rig.printed] == [30]


SEEDS = "seed-1:7946", "seed-2:7946"


async def first_runs(monkeypatch, *, seeds, backends, bind="0.0.0.0:7946", is_member=False):
    """Restart `seeds` while `backends` keep running. Return the delay and members of each first run."""
    connection = Connection(
        seeds=SEEDS,
        bind=bind,
        advertise=None,
        cluster="default",
        config=Config.lan(),
        join_timeout=0.5,
        start_alone=True,
    )
    found = {}

    async def run(command, data, reaper):
        host, started_at = command.arguments
        found.setdefault(host, (round(trio.current_time() - started_at), json.loads(data)["members"]))
        return None, None

    async def seed(host):
        async with connection.open(host) as coordinator:
            if is_member:
                await coordinator.join_group("web", create=True)
            handler = ChangeHandler(Command([host, trio.current_time()], 60), None, Reaper(), host)
            await handler.follow(coordinator, ["web"], on_change.time_to_be_found(connection))

    async def backend(coordinator):
        await coordinator.join_group("web", create=True)
        await trio.sleep_forever()

    async def run_seeds():
        with trio.move_on_after(20):
            async with trio.open_nursery() as running_seeds:
                for host in seeds:
                    running_seeds.start_soon(cluster.network.run, host, seed, host)

    monkeypatch.setattr(on_change, "_run", run)
    async with open_coordinators(0, ["seed-1", "seed-2", *backends]) as cluster:
        for host in backends:
            cluster.launch(host, backend, seeds=SEEDS)
        await run_seeds()
        await trio.sleep(120)
        found.clear()
        await run_seeds()
    return found


@pytest.mark.long
@pytest.mark.parametrize(
    ("seeds", "is_member"), [(["seed-1"], False), (["seed-1"], True), (["seed-1", "seed-2"], False)]
)
async def test_restarted_seed_first_reports_the_running_members(
    monkeypatch, autojump_clock, seeds, is_member
):
    found = await first_runs(monkeypatch, seeds=seeds, backends=["a", "b"], is_member=is_member)
    expected = ["a", "b", *(seeds if is_member else ())]
    assert {host: members for host, (_, members) in found.items()} == dict.fromkeys(seeds, expected)


@pytest.mark.long
@pytest.mark.parametrize(("bind", "delay"), [("0.0.0.0:7946", 7), ("0.0.0.0:0", 0)])
async def test_empty_group_is_reported_within_a_bound(monkeypatch, autojump_clock, bind, delay):
    assert await first_runs(monkeypatch, seeds=["seed-1"], backends=[], bind=bind) == {"seed-1": (delay, [])}


@pytest.fixture
def open_proxy(monkeypatch):
    """A handler on the host "proxy", and a backend on each given host. `runs` has each run's members."""
    runs, scopes = [], {}

    async def run(command, data, reaper):
        runs.append("".join(json.loads(data)["members"]))
        return None, None

    async def program(host, task_status):
        with trio.CancelScope() as scopes[host]:
            async with open_coordinator(host, bind="0.0.0.0:7946", seeds=["proxy"]) as coordinator:
                task_status.started()
                if host == "proxy":
                    await ChangeHandler(Command([], 60), None, Reaper(), host).follow(coordinator, ["web"], 0)
                if host not in ("other", "third"):
                    await coordinator.join_group("web", create=True)
                await trio.sleep_forever()

    @asynccontextmanager
    async def open_proxy(*hosts):
        async def start(host):
            await nursery.start(network.run, host, program, host)
            await trio.sleep(1)

        with SimulatedNetwork(hosts=["proxy", "other", "third", *"abcde"]) as network:
            async with trio.open_nursery() as nursery:
                for host in ("proxy", *hosts):
                    await start(host)
                await trio.sleep(5)
                del runs[:-1]
                yield SimpleNamespace(network=network, runs=runs, start=start, scopes=scopes)
                nursery.cancel_scope.cancel()

    monkeypatch.setattr(on_change, "_run", run)
    return open_proxy


@pytest.mark.long
@pytest.mark.parametrize("side", [{"proxy"}, {"proxy", "other"}], ids=["alone", "with another host"])
async def test_node_that_is_cut_off_keeps_its_backends(open_proxy, autojump_clock, caplog, side):
    async with open_proxy("other", *"abc") as proxy:
        proxy.network.partition(side)
        await trio.sleep(60)
        assert set(proxy.runs) == {"abc"}
        assert caplog.text.count("keeps the last members of group 'web'") == 1
        proxy.scopes["c"].cancel()
        proxy.network.heal()
        await trio.sleep(30)
        assert proxy.runs[-1] == "ab"
        assert "" not in proxy.runs


@pytest.mark.long
async def test_backends_that_are_lost_one_by_one_or_replaced_are_dropped(open_proxy, autojump_clock):
    async with open_proxy("other", *"abc") as proxy:
        for host, remaining in [("a", "bc"), ("b", "c"), ("c", "")]:
            proxy.network.crash(host, silent=True)
            await trio.sleep(30)
            assert proxy.runs[-1] == remaining
        await proxy.start("d")
        for host in ("d", "other"):
            proxy.network.crash(host, silent=True)
        await trio.sleep(30)
        assert proxy.runs[-1] == "d"
        await proxy.start("e")
        await trio.sleep(5)
        assert proxy.runs[-1] == "e"
        proxy.scopes["e"].cancel()
        await trio.sleep(5)
        assert proxy.runs[-1] == ""


@pytest.mark.long
async def test_losses_outside_the_group_do_not_add_up(open_proxy, autojump_clock):
    async with open_proxy("other", "third", *"ab") as proxy:
        for host in ("other", "third", "a"):
            proxy.network.crash(host, silent=True)
            await trio.sleep(30)
        assert proxy.runs[-1] == "b"


@pytest.mark.long
def test_node_applies_the_wait_for_peers_and_the_interval():
    arguments = "--alone", "--json", "--watch", "g", "--bind", f"127.0.0.1:{free_port()}"
    command = "--on-change", "false", "--on-change-interval", "1h"
    with running("node", *arguments, *command, "--set", "seed_interval=0.5") as node:
        started, failed = node.event("Started"), node.event("CommandFailed")
    assert failed["monotonic"] - started["monotonic"] >= 0.7
    assert failed["seconds"] == 3600


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["true"], None),
        (["sh", "-c", f"test $(wc -c) = {len(LARGER_THAN_A_PIPE)}"], None),
        (["sh", "-c", "exit 3"], "exit status 3"),
        (["sh", "-c", "kill -9 $$"], "signal 9"),
        (["./removed"], "cannot start ./removed: No such file or directory"),
    ],
)
async def test_outcome_of_a_run(arguments, expected):
    _, error = await on_change._run(Command(arguments, SECONDS), LARGER_THAN_A_PIPE, Reaper())
    assert error == expected


async def test_hung_command_and_its_children_are_killed_despite_ignoring_sigterm(tmp_path, mock_clock):
    pids = tmp_path / "pids"
    script = f"trap '' TERM; sleep 600 & echo $$ $! > {pids}; wait"

    async def let_time_pass():
        await trio.to_thread.run_sync(wait_until, lambda: pids.exists() and pids.read_text(), "the command")
        mock_clock.rate = 1000

    async with trio.open_nursery() as nursery:
        nursery.start_soon(let_time_pass)
        process, error = await on_change._run(Command(["sh", "-c", script], 60), LARGER_THAN_A_PIPE, Reaper())
    assert error == "still running after 60 s (--on-change-timeout)"
    assert await process.wait() == -signal.SIGKILL
    wait_until(lambda: not any(map(is_running, pids.read_text().split())), "the children to exit")


def test_key_variables_are_withheld(monkeypatch):
    for name, value in {"GOSSIPGROUPS_KEYS": "env:OLD", "OLD": "secret", "NEW": "secret"}.items():
        monkeypatch.setenv(name, value)
    assert os.environ.keys() - Command([], 1, "env:NEW").environment().keys() == {"OLD", "NEW"}


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_node_passes_views_and_stops_the_command_at_exit(tmp_path, number):
    pids = tmp_path / "pids"
    script = f"""
        read -r view; printf '%s\\n' "$view"; test -z "$SECRET" || exit 9
        case "$view" in *hang*) sleep 600 & echo $$ $! > {pids}; wait;; *) exit 3;; esac
    """
    name = "$(reboot); 'a'"
    arguments = "--alone", "--json", "--stdin", "--member-id", name, "--group", "g", "--keys", "env:SECRET"
    command = shlex.join(["sh", "-c", script])
    with running("node", *arguments, "--on-change", command, SECRET=invoke("keygen").stdout) as node:
        assert node.event("CommandFailed", group_id="g")["message"] == "exit status 3"
        node.send_line('update g "hang"')
        wait_until(lambda: pids.exists() and pids.read_text(), "the command")
        status, rest, errors = node.stop(number)
    assert status == 0
    assert not any(map(is_running, pids.read_text().split()))
    assert all("event" in json.loads(line) for line in [*node.seen, *rest.splitlines()])
    views = [json.loads(line) for line in errors.splitlines()]
    assert (views[0]["capabilities"], views[-1]["capabilities"]) == ({name: None}, {name: "hang"})
    assert views[-1]["joined"] == [name]
