"""A shell in which tests follow a page as its reader would."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.manual import ROOT
from tests.support.waiting import free_port

CONFTEST = """
from hypothesis import settings
settings.register_profile("repeatable", derandomize=True, database=None)
settings.load_profile("repeatable")
"""


@pytest.fixture
def shell(tmp_path, own_runtime_directory):
    """Return a function that runs a command in one bash process, and returns its standard output."""
    (checkout := tmp_path / "checkout").mkdir()
    (checkout / "examples").symlink_to(ROOT / "examples")
    (tmp_path / "conftest.py").write_text(CONFTEST, "utf-8")
    port = free_port()
    environment = {
        **{name: value for name, value in os.environ.items() if name not in ("GOSSIP_URL", "CHAT_DATABASE")},
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",  # the reader has none of our plugins
        "PYTEST_ADDOPTS": f"--confcutdir={tmp_path}",
        "UVICORN_PORT": str(port),
        "no_proxy": "localhost",
    }
    with subprocess.Popen(
        ["bash"],
        cwd=checkout,
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        encoding="utf-8",
        start_new_session=True,
    ) as bash:

        def run(command):
            print(command.replace(":8000", f":{port}"), r"printf '\0'", sep="\n", file=bash.stdin, flush=True)
            output = ""
            while (character := bash.stdout.read(1)) != "\0":
                assert character, f"the shell exited in {command!r}"
                output += character
            return output

        try:
            yield run
        finally:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(bash.pid, signal.SIGKILL)
