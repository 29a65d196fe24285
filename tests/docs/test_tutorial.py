"""Follows the tutorial and the guide to groups in a real shell, and compares the output with the page."""

import os
import re
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from datetime import datetime
from itertools import chain, pairwise
from pathlib import Path

import pytest
import uvicorn

from gossipgroups.testing import Heal, Partition, Schedule, Start, Stop, Wait
from tests.docs.shell import sample
from tests.support.manual import ROOT, blocks_of, exchanges_of
from tests.support.process import spawned
from tests.support.waiting import LIMIT, wait_until

TENANTS = sorted(f"tenant-{number}" for number in range(100))
WHOLE_LINES = "import sys; sys.stdout.reconfigure(line_buffering=True)"
"""As in a terminal, each line must be one write, so that the lines of two processes cannot mix."""


def lines_of(output):
    """Drop pytest's durations, and group the lines by the agent that printed them."""
    lines = re.sub(r"(?<=passed in ).*|(?<=failed in ).*", "", output).strip().splitlines()
    return sorted(lines, key=lambda line: re.findall(r"^\[\w+\]", line))


@pytest.mark.parametrize("page", ["tutorial.md", "groups.md"])
def test_commands_print_what_the_page_shows(shell, tmp_path, page):
    folder, shown = tmp_path / "checkout", ""
    (folder / "sitecustomize.py").write_text(WHOLE_LINES)
    shell('unset PYTHONUNBUFFERED; export PYTHONPATH="$PWD:$PYTHONPATH"')
    printed = (folder / "terminal.log").read_text

    def is_shown():
        return lines_of(printed()) == lines_of(shown)

    for block in blocks_of(ROOT / "docs" / page):
        if block.language == "python":
            if block.code.startswith("# the end of"):
                continue  # an optional part, which has a test of its own
            (folder / block.code.split()[1]).write_text(block.code, "utf-8")
        else:
            for command, output in exchanges_of(block):
                shell(f"{{ {command}\n}} >> terminal.log")
                shown += output
                wait_until(is_shown, printed)
    assert shown


def tenants_in(log):
    """Return the tenants that a host is serving, according to its output."""
    text = log.read_text()
    serving, released = (
        Counter(re.findall(rf"{verb} (tenant-\d+)", text)) for verb in ("serving", "released")
    )
    return list((serving - released).elements())


def test_service_on_three_hosts_goes_through_a_deployment_a_cordon_and_a_stop(lab, tmp_path):
    """The hosts have Debian's hosts file, and share a directory instead of `scp`. A night lasts 2 s."""
    service = sample("tutorial.md", "# service.py").code.replace('"0 3 * * *"', '"2s"')
    (tmp_path / "service.py").write_text(service, "utf-8")
    (tmp_path / "client.py").write_text(sample("tutorial.md", "# client.py").code, "utf-8")
    (tmp_path / "sitecustomize.py").write_text(WHOLE_LINES, "utf-8")
    blocks = blocks_of(ROOT / "docs" / "tutorial.md")
    _, keygen, settings, start, cordon, uncordon = (block.code for block in blocks if block.language == "sh")
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"} | {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": f"{tmp_path}{os.pathsep}{ROOT}",
        "UVICORN_TIMEOUT_WORKER_HEALTHCHECK": f"{LIMIT:g}",  # nine workers start on one machine
    }
    options = {"cwd": tmp_path, "env": environment, "text": True}
    subprocess.run(["bash", "-c", keygen.splitlines()[0]], check=True, **options)
    hosts = lab.hosts(3, "10.8.0.{}/24")
    logs = [tmp_path / f"{host.name}.log" for host in hosts]
    for own, host in enumerate(hosts, 1):
        others = "".join(f"10.8.0.{number} host-{number}\n" for number in (1, 2, 3) if number != own)
        host.name_hosts(f"127.0.0.1 localhost\n127.0.1.1 host-{own}\n{others}")

    def on(number, command):
        return *hosts[number].within, "bash", "-c", f"{settings}\nexec env {command}"

    def run_on(number, command):
        return subprocess.check_output(on(number, command), timeout=LIMIT, **options)

    def outputs():
        return "".join(log.read_text() for log in logs)

    def wait_for_tenants_on(*numbers):
        def are_divided():
            shares = [tenants_in(log) for log in logs]
            busy = tuple(number for number, share in enumerate(shares) if share)
            return busy == numbers and sorted(chain(*shares)) == TENANTS

        wait_until(are_divided, outputs)

    def launch(number):
        output = stack.enter_context(logs[number].open("a"))
        streams = {"stdout": output, "stderr": output}
        return stack.enter_context(spawned(*on(number, start), start_new_session=True, **streams, **options))

    def stop(*servers):
        for server in servers:
            server.terminate()
        for server in servers:
            server.wait(LIMIT)

    with ExitStack() as stack:
        servers = [launch(number) for number in range(3)]
        wait_for_tenants_on(0, 1, 2)
        wait_until(lambda: "reporting" in outputs(), outputs)
        run_on(1, "gossipgroups check")

        stop(servers[2])
        wait_for_tenants_on(0, 1)
        assert run_on(2, "python client.py") == "approved\n"
        servers[2] = launch(2)
        wait_for_tenants_on(0, 1, 2)

        run_on(0, cordon)  # host-2 would know its own name from its hostname, which a namespace lacks
        assert tenants_in(logs[1]) == []
        wait_for_tenants_on(0, 2)
        run_on(0, uncordon)
        wait_for_tenants_on(0, 1, 2)

        stop(*servers)
    assert [tenants_in(log) for log in logs] == [[], [], []]
    assert "Traceback" not in outputs()
    ticks = sorted(datetime.fromisoformat(tick) for tick in re.findall(r"reporting (.+)", outputs()))
    assert {(later - earlier).total_seconds() for earlier, later in pairwise(ticks)} == {2}


def simulated_service(code, **names):
    async def program(worker):
        module = dict(names)
        exec(code, module)  # noqa: S102 - our own manual
        config = uvicorn.Config(module["app"], port=0, log_config=None)
        await uvicorn.Server(config).serve()

    return program


def test_no_tenant_runs_twice_through_a_restart_during_a_cut(monkeypatch):
    monkeypatch.setenv("GOSSIPGROUPS_SEEDS", "host-1,host-2,host-3")
    running, overlaps = set(), []

    def note(verb, tenant):
        if verb == "released":
            running.discard(tenant)
        elif verb == "serving":
            if tenant in running:
                overlaps.append(tenant)
            running.add(tenant)

    workers = tuple(f"host-{host}/{worker}" for host in (1, 2, 3) for worker in (1, 2, 3))
    steps = (Wait(10), Partition({"host-3"}), Wait(5), Stop("host-3"), Wait(20), Start("host-3"), Wait(35))
    program = simulated_service(sample("tutorial.md", "# service.py").code, print=note)
    Schedule(workers, (*steps, Heal())).play(
        program, backend="asyncio", sockets=True, after_calm=lambda up: sorted(running) == TENANTS, within=30
    )
    assert overlaps == []


def test_tenants_follow_a_database_that_fails_once():
    answers, printed = [["acme", "globex"], OSError("the database is down"), ["acme", "initech"]], []

    async def read_tenants():
        answer = answers.pop(0) if len(answers) > 1 else answers[0]
        if isinstance(answer, OSError):
            raise answer
        return answer

    service = re.sub(r"KeySet\(.+\)", "KeySet()", sample("tutorial.md", "# service.py").code)
    service = service.replace("as jobs:\n", "as jobs:\n        jobs.create_task(follow_tenants())\n")
    code = f"{service}\n{sample('tutorial.md', '# the end of service.py').code}"
    program = simulated_service(code, read_tenants=read_tenants, print=lambda *words: printed.append(words))

    def has_changed(up):
        changes = {("serving", "initech"), ("released", "globex")}
        return changes <= set(printed) and ("released", "acme") not in printed

    Schedule(("host-1",), (Wait(30),)).play(
        program, backend="asyncio", sockets=True, after_calm=has_changed, within=5
    )
