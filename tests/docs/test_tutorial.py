"""Follows the tutorial and the guide to groups in a real shell, and compares the output with the page."""

import os
import re
import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.manual import ROOT, blocks_of, exchanges_of
from tests.support.process import spawned
from tests.support.waiting import LIMIT, wait_until

SKILLS = "translate", "review", "review"


def lines_of(output):
    """Drop pytest's durations, and group the lines by the agent that printed them."""
    lines = re.sub(r"(?<=passed in ).*|(?<=failed in ).*", "", output).strip().splitlines()
    return sorted(lines, key=lambda line: re.findall(r"^\[\w+\]", line))


@pytest.mark.parametrize("page", ["tutorial.md", "groups.md"])
def test_commands_print_what_the_page_shows(shell, tmp_path, page):
    folder, shown = tmp_path / "checkout", ""
    # As in a terminal, each line must be one write, so that the lines of two agents cannot mix.
    (folder / "sitecustomize.py").write_text("import sys; sys.stdout.reconfigure(line_buffering=True)")
    shell('unset PYTHONUNBUFFERED; export PYTHONPATH="$PWD:$PYTHONPATH"')
    printed = (folder / "terminal.log").read_text

    def is_shown():
        return lines_of(printed()) == lines_of(shown)

    for block in blocks_of(ROOT / "docs" / page):
        if block.language == "python":
            (folder / block.code.split()[1]).write_text(block.code, "utf-8")
        else:
            for command, output in exchanges_of(block):
                shell(f"{{ {command}\n}} >> terminal.log")
                shown += output
                wait_until(is_shown, printed)
    assert shown


def shards_in(log):
    """Return the shards that a process of the fleet is serving, according to its output."""
    text = log.read_text()
    serving, released = (
        Counter(re.findall(rf"{verb} shard (\d+)\n", text)) for verb in ("serving", "released")
    )
    return [int(shard) for shard in (serving - released).elements()]


def test_fleet_on_three_hosts_calls_divides_its_shards_and_hands_them_over(lab, tmp_path):
    """The hosts have Debian's hosts file, and share a directory instead of `scp`."""
    blocks = blocks_of(ROOT / "docs" / "tutorial.md")
    for block in blocks:
        if block.language == "python":
            (tmp_path / block.code.split()[1]).write_text(block.code, "utf-8")
    _, keygen, settings, start = (block.code for block in blocks if block.language == "sh")
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    options = {"cwd": tmp_path, "env": os.environ | {"PATH": path, "PYTHONUNBUFFERED": "1"}, "text": True}
    subprocess.run(["bash", "-c", keygen.splitlines()[0]], check=True, **options)
    hosts = lab.hosts(3, "10.8.0.{}/24")
    logs = [tmp_path / f"{host.name}.log" for host in hosts]

    def on(host, command):
        return *host.within, "bash", "-c", f"{settings}\nexec env {command}"

    def outputs():
        return [log.read_text() for log in logs]

    def wait_for_shares(*sizes):
        def are_divided():
            shares = [shards_in(log) for log in logs]
            all_shards = sorted(shard for share in shares for shard in share)
            return tuple(map(len, shares)) == sizes and all_shards == list(range(24))

        wait_until(are_divided, outputs)

    with ExitStack() as stack:
        processes = []
        for own, (host, log, skill) in enumerate(zip(hosts, logs, SKILLS, strict=True), 1):
            others = "".join(f"10.8.0.{number} host-{number}\n" for number in (1, 2, 3) if number != own)
            host.name_hosts(f"127.0.0.1 localhost\n127.0.1.1 host-{own}\n{others}")
            command, output = on(host, start.replace("review", skill)), stack.enter_context(log.open("w"))
            processes.append(stack.enter_context(spawned(*command, stdout=output, **options)))
        wait_for_shares(8, 8, 8)
        wait_until(lambda: "scheduled:" in "".join(outputs()), outputs)
        subprocess.run(on(hosts[1], "gossipgroups check"), check=True, timeout=LIMIT, **options)

        processes[2].terminate()
        assert processes[2].wait(LIMIT) == -signal.SIGTERM
        wait_for_shares(12, 12, 0)
        printed = subprocess.check_output(
            on(hosts[2], "python client.py translate"), timeout=LIMIT, **options
        )
    assert re.fullmatch(r"\S+ did the translate task, and \S+ did the review task\n", printed)
