"""Run tooz's group tutorial with only the URL changed: `python -m tests.tooz.tutorial`.

pip downloads the programs as part of the installed tooz version's source distribution.
"""

import re
import subprocess
import sys
import tarfile
import tempfile
from importlib.metadata import version
from pathlib import Path

PROGRAMS = ("group_membership.py", "group_membership_watch.py", "partitioner.py")
TIMEOUT = 60


def main() -> None:
    """Run each program, stopping at the first failure."""
    tooz = f"tooz-{version('tooz')}"
    with tempfile.TemporaryDirectory() as directory:
        command = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--no-binary", ":all:"]
        subprocess.run([*command, tooz.replace("-", "==")], cwd=directory, check=True)
        for name in PROGRAMS:
            with tarfile.open(Path(directory) / f"{tooz}.tar.gz") as archive:
                member = archive.extractfile(f"{tooz}/examples/{name}")
                assert member is not None
                text = member.read().decode()
            program, changed = re.subn(r"(?<=get_coordinator\(')[a-z]+://[^']*(?=')", "gossip://", text)
            assert changed == 1, text
            subprocess.run([sys.executable, "-c", program], timeout=TIMEOUT, check=True)
            print(f"{tooz}/examples/{name}: ran")


if __name__ == "__main__":
    main()
