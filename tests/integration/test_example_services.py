"""Runs the multi-process examples from the repository root, using the commands in their docstrings."""

import ast
import asyncio
import os
import re
import shlex
import socket
import sys
from pathlib import Path

import pytest

from tests.calling.sealed import Cluster, in_asyncio
from tests.support.process import CAPTURED, spawned
from tests.support.waiting import LIMIT, wait_until

ROOT = Path(__file__).parents[2]
imports_a2a = pytest.mark.filterwarnings("ignore:Legacy A2A tracing:DeprecationWarning")
"""Silences the warning that a2a emits on first import."""


def is_running(group: int) -> bool:
    """Return whether any process in a process group is running."""
    try:
        os.killpg(group, 0)
    except ProcessLookupError, PermissionError:  # macOS refuses to signal zombies
        return False
    return True


def run(folder: str) -> list[str]:
    """Run the command in an example's docstring and return its output lines."""
    docstring = ast.get_docstring(ast.parse((ROOT / "examples" / folder / "__main__.py").read_text()))
    assert docstring
    install, command = re.findall(r"^    python (.+)$", docstring, re.MULTILINE)
    assert install == "-m pip install '.[examples]'"

    arguments = shlex.split(command)
    with spawned(sys.executable, *arguments, cwd=ROOT, start_new_session=True, **CAPTURED) as process:
        output, errors = process.communicate(timeout=5 * LIMIT)
        wait_until(lambda: not is_running(process.pid), "all of the example's processes exit")
    assert (process.returncode, errors) == (0, "")
    return output.splitlines()


def test_tasks_of_killed_agent_are_reassigned() -> None:
    *joined, skilled, killed, done = run("agents")
    assert sorted(joined) == [
        "agent-1 joined with skills longest-function",
        "agent-2 joined with skills longest-function",
        "agent-3 joined with skills longest-function undocumented",
    ]
    assert skilled == "a task for the skill undocumented goes to agent-3"
    match = re.fullmatch(r"(agent-\d) was killed with (\d+) of 30 tasks", killed)
    assert match, killed
    assert int(match[2]) > 0
    assert done.startswith("30 tasks are done: ")
    shares = {name: int(count) for name, count in re.findall(r"(agent-\d) (\d+)", done)}
    assert sum(shares.values()) == 30
    assert shares[match[1]] == min(shares.values())


@pytest.mark.long
@imports_a2a
@in_asyncio
async def test_message_goes_to_the_member_whatever_its_agent_card_says() -> None:
    from examples.agents import agent, client

    with socket.socket() as elsewhere:
        elsewhere.bind(("127.0.0.1", 0))  # it refuses connections
        url = f"http://127.0.0.1:{elsewhere.getsockname()[1]}/"
        async with Cluster() as cluster:
            cluster.app = agent.create_app("alice", url, ["undocumented"], agent.Reviewer())
            cluster.app.release = asyncio.Event()
            server = await cluster.serve(alice := await cluster.join("alice"))
            await server.update(skills=["undocumented"])
            caller = client.AgentClient(alice, attempts=1)
            async with caller.clients:
                assert await caller.ask("undocumented", "def secret(): pass") == ("alice", "secret")


@imports_a2a
def test_review_skills_return_expected_results() -> None:
    from examples.agents.agent import longest_function, undocumented

    source = 'def a():\n    """Says."""\n\nclass B:\n    def c(self):\n        return (\n            1)\n'
    assert longest_function(source) == "3 c"
    assert undocumented(source) == "B"
    assert longest_function("") == "0 "
