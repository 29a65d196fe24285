"""Approximates Windows by removing the standard library names that are unavailable there."""

import os
import subprocess
import sys
from pathlib import Path

PROGRAM = """
import os, signal, socket, sys, trio

for module, names in {
    os: "O_NONBLOCK O_NOFOLLOW chown fchmod fchown fork geteuid getuid register_at_fork",
    signal: "SIGHUP SIGKILL SIGUSR1 pthread_sigmask",
    socket: "MSG_ERRQUEUE SO_REUSEPORT",
}.items():
    for name in names.split():
        if hasattr(module, name):
            delattr(module, name)

def adopt(self, family=-1, type=-1, proto=-1, fileno=None, make=socket.socket.__init__):
    if fileno is not None and family == -1:
        raise OSError(10022, "the socket is not bound yet")  # WSAEINVAL
    make(self, family, type, proto, fileno)

socket.socket.__init__ = adopt

from gossipgroups import Key, KeyFile, KeyRing, get_coordinator

path = os.path.join(sys.argv[1], "cluster.keys")
KeyFile(path).write(KeyRing([Key(bytes(32))]))
KeyFile(path).write(KeyRing([Key(bytes(range(32)))]))
url = f"gossip://?keys={path}"
with get_coordinator(url, "a") as one, get_coordinator(url, "b") as other:
    one.join_group("workers", create=True).get()
    other.join_group("workers").get()
    print(sorted(one.get_members("workers").get()))
"""


def test_encrypted_cluster_forms_without_posix_only_apis(tmp_path: Path) -> None:
    program = [sys.executable, "-c", PROGRAM, str(tmp_path)]
    environment = os.environ | {"XDG_RUNTIME_DIR": str(tmp_path)}
    done = subprocess.run(program, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout == "['a', 'b']\n", done.stderr


DEMO = """
import os, signal, subprocess, trio

# On Windows, every signal that `Popen` sends to a child calls TerminateProcess.
subprocess.Popen.send_signal = subprocess.Popen.kill = lambda self, *_: os.kill(self.pid, 9)
del signal.SIGHUP, signal.SIGCHLD, signal.pthread_sigmask

from gossipgroups.cli import main
main()
"""


def test_demo_stops_its_children_without_signals() -> None:
    program = [sys.executable, "-c", DEMO, "demo", "--nodes", "3", "--json"]
    done = subprocess.run(program, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
