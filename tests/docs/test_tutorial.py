"""Follows the tutorial and the guide to groups in a real shell, and compares the output with the page."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.manual import ROOT, blocks_of, exchanges_of
from tests.support.process import spawned
from tests.support.waiting import LIMIT, wait_until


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


def test_client_reaches_the_agent_on_the_other_host(lab, tmp_path):
    """The hosts have Debian's hosts file, and share a directory instead of `scp`."""
    blocks = blocks_of(ROOT / "docs" / "tutorial.md")
    for block in blocks:
        if block.language == "python":
            (tmp_path / block.code.split()[1]).write_text(block.code, "utf-8")
    _, keygen, start = (block.code for block in blocks if block.language == "sh")
    settings, seed, _ = start.splitlines()
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    options = {"cwd": tmp_path, "env": os.environ | {"PATH": path}, "text": True}
    subprocess.run(["bash", "-c", keygen.splitlines()[0]], check=True, **options)
    hosts = lab.hosts(2, "10.8.0.{}/24")
    with ExitStack() as stack:
        for host, own, other, script in ((hosts[0], 1, 2, start), (hosts[1], 2, 1, f"{settings}\n{seed}")):
            host.name_hosts(f"127.0.0.1 localhost\n127.0.1.1 seed-{own}\n10.8.0.{other} seed-{other}\n")
            command = *host.within, "bash", "-c", f"{script}\nwait"
            stack.enter_context(spawned(*command, start_new_session=True, **options))
        command = *hosts[1].within, "bash", "-c", f"{settings}\npython client.py review"
        printed = subprocess.check_output(command, timeout=LIMIT, **options)
    assert re.fullmatch(r"agent-\S+ did the review task\n", printed)
