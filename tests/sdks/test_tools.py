"""The MCP SDK, in both of its modes, calls tools through a rolling restart.

GOSSIPGROUPS_RESTARTS sets the number of restarts, and GOSSIPGROUPS_TOOL_SECONDS the time that a long tool
takes. `-s` shows the counts.
"""

import os
from collections import Counter
from functools import partial
from itertools import cycle
from pathlib import Path

import pytest

from tests.sdks.fleet import FAR, NEAR, SEED_URL, Fleet, url_on
from tests.sdks.work import client_of
from tests.support.manual import ROOT, blocks_of

ROUNDS = int(os.environ.get("GOSSIPGROUPS_RESTARTS", "1"))
TOOL_SECONDS = int(os.environ.get("GOSSIPGROUPS_TOOL_SECONDS", "12"))
"""Longer than the time that a stop gives to subscriptions and to idle sessions."""
PROGRAMS = "tests.sdks.tools"
MARK = "tests/sdks/tools.py has these lines"
MODES = {"auto", "legacy"}
LONG_TOOLS = 4
"""On each member that stops: in each mode, one that reports its progress, and a silent one."""

pytestmark = [pytest.mark.long, pytest.mark.timeout(600 * ROUNDS)]


class ToolServers(Fleet):
    """Two members, one on each host, and one caller."""

    def start(self):
        self._addresses = cycle((FAR, NEAR))
        self._fork(NEAR, "tests.sdks.conversations:run_seed", SEED_URL)
        self._caller = self._fork(NEAR, f"{PROGRAMS}:call_forever", url_on(NEAR), self.journal)
        for member in [self._start_server() for _ in range(2)]:
            self._wait_for_both_modes(member)

    def restart_all(self):
        """Replace one member after another. As in Kubernetes, no step waits for an old member's exit."""
        old_members = list(self.members)
        for member in old_members:
            self._wait_for_both_modes(self._start_server())
            self._occupy(member)
            self.terminate(member)
        for member in old_members:
            assert self.wait_for_exit(member) == [0]  # long before its limit, although a client listens
            self._wait(
                partial(self.journal.read, "cut off", member=member), f"an error at {member}'s listener"
            )

    def _start_server(self):
        member, address = f"member{next(self._numbers)}", next(self._addresses)
        self.members[member] = address
        process = self._fork(address, f"{PROGRAMS}:serve", url_on(address), member, address, self.journal)
        self._processes[member].append(process)
        return member

    def _wait_for_both_modes(self, member):
        def modes():
            return {client_of(event["call"]) for event in self.journal.read("received", member=member)}

        self._wait(lambda: modes() == MODES, f"calls that reach {member}")

    def _occupy(self, member):
        def is_occupied():
            is_working = len(self.journal.read("working", member=member)) == LONG_TOOLS
            return is_working and self.journal.read("listening", member=member)

        self.journal.write("occupy", member=member, seconds=TOOL_SECONDS)
        self._wait(is_occupied, f"the long tools and the listener of {member}")


def kind_of(call):
    return call.rpartition("/")[0]


def test_rolling_restart_loses_no_tool_call_and_waits_for_no_listener(sdks, lab, tmp_path):
    with ToolServers(lab, tmp_path) as servers:
        servers.start()
        for _ in range(ROUNDS):
            servers.restart_all()
        began = {event["call"] for event in servers.journal.read("began")}
        servers.wait_for_end(began)
    ended = [event for event in servers.journal.read("ended") if event["call"] in began]
    lost = [event for event in ended if event["error"]]
    for kind, number in sorted(Counter(map(kind_of, began)).items()):
        print(f"{kind}: {sum(kind_of(event['call']) == kind for event in lost)} of {number} calls lost")
    for stop in servers.journal.read("stopped"):
        last_tool = max(event["at"] for event in ended if f"/{stop['member']}-" in event["call"])
        print(f"{stop['member']} stopped {stop['at'] - last_tool:.1f} s after its last tool")
    assert lost == []


def test_programs_have_the_manuals_settings():
    program = Path(__file__).with_name("tools.py").read_text("utf-8")
    blocks = [block for block in blocks_of(ROOT / "docs" / "calling.md") if MARK in (block.skipped or "")]
    lines = [line.partition("#")[0].strip() for block in blocks for line in block.code.splitlines()]
    assert any(lines)
    assert [line for line in lines if line not in program] == []
