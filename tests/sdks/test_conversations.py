"""Three callers on two hosts converse with agents that keep their state in memory, through deployments.

GOSSIPGROUPS_RESTARTS sets the number of scale-ups, and of rolling restarts. `-s` shows the counts.
"""

import os
import time
from collections import Counter
from functools import partial
from itertools import cycle
from pathlib import Path

import pytest

from tests.sdks.fleet import FAR, NEAR, SEED_URL, Fleet, url_on
from tests.sdks.work import client_of
from tests.support.manual import ROOT, blocks_of

ROUNDS = int(os.environ.get("GOSSIPGROUPS_RESTARTS", "1"))
PROGRAMS = "tests.sdks.conversations"
MARK = "tests/sdks/conversations.py has these lines"
HOLD_SECONDS = {"a2a": 5, "mcp": 11}
"""How long held conversations outlast the signal. The member's other conversations end sooner."""

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200 * ROUNDS)]


class Agents(Fleet):
    """A member is one process. Members and callers alternate between the hosts."""

    def start(self):
        self._addresses = cycle((FAR, NEAR))
        self._fork(NEAR, f"{PROGRAMS}:run_seed", SEED_URL)
        self.callers = [
            self._fork(
                address, f"{PROGRAMS}:converse_forever", url_on(address), f"caller{number}", self.journal
            )
            for number, address in enumerate((NEAR, FAR, NEAR))
        ]
        self._caller = self.callers[0]
        self.wait_for_both_kinds(self.start_agent())

    def start_agent(self):
        member, address = f"member{next(self._numbers)}", next(self._addresses)
        self.members[member] = address
        self._processes[member].append(
            self._fork(address, f"{PROGRAMS}:serve", url_on(address), member, address)
        )
        return member

    def wait_for_both_kinds(self, member):
        def kinds():
            return {client_of(event["call"]) for event in self.journal.read("received", member=member)}

        self._wait(lambda: kinds() == set(HOLD_SECONDS), f"conversations with {member}")

    def restart_all(self):
        """Replace one member after another. As in Kubernetes, no step waits for an old member's exit.

        Each member holds only one kind of conversation, or a wait for either kind would save both.
        """
        held_kinds = dict(zip(self.members, cycle(("mcp", "a2a"))))
        for member, kind in held_kinds.items():
            self.journal.hold_flag(f"{member}-{kind}").touch()
        releases = []
        for member, kind in held_kinds.items():
            self.wait_for_both_kinds(self.start_agent())
            self._wait(
                partial(self.journal.read, "held", member=member), f"a conversation that {member} holds"
            )
            self.terminate(member)
            releases.append((time.monotonic() + HOLD_SECONDS[kind], f"{member}-{kind}"))
        for due, flag in sorted(releases):
            time.sleep(max(0, due - time.monotonic()))
            self.release(flag)
        for member in held_kinds:
            assert self.wait_for_exit(member) == [0]


def test_scale_ups_and_rolling_restarts_lose_no_task_and_no_session(sdks, lab, tmp_path):
    with Agents(lab, tmp_path) as agents:
        agents.start()
        for _ in range(ROUNDS):
            agents.wait_for_both_kinds(agents.start_agent())
            agents.restart_all()
        began = {event["call"] for event in agents.journal.read("began")}
        agents.wait_for_end(began)
        assert all(caller.is_alive() for caller in agents.callers)
    lost = [event for event in agents.journal.read("ended") if event["call"] in began and event["error"]]
    held = Counter(client_of(event["call"]) for event in agents.journal.read("held"))
    for kind, number in sorted(Counter(map(client_of, began)).items()):
        failures = sum(client_of(event["call"]) == kind for event in lost)
        print(f"{kind}: {failures} of {number} conversations lost; {held[kind]} were held through a stop")
    assert lost == []


def test_application_needs_only_the_manuals_ten_lines():
    program = Path(__file__).with_name("conversations.py").read_text("utf-8")
    blocks = [block for block in blocks_of(ROOT / "docs" / "calling.md") if MARK in (block.skipped or "")]
    lines = [line.partition("#")[0].strip() for block in blocks for line in block.code.splitlines()]
    statements = [line for line in lines if line]
    assert 0 < len(statements) <= 10
    assert [line for line in statements if line not in program] == []
