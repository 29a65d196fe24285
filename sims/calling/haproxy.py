"""HAProxy's configuration, tuned to lose few requests without sending a POST twice."""

import re
import subprocess
from collections.abc import Mapping

from sims.calling.member import HEALTH_PATH, PORT

ADDRESS = "127.0.0.1:7000"
SETTINGS = f"""\
global
    maxconn 500
listen members
    bind {ADDRESS}
    mode http
    balance leastconn
    timeout connect 2s
    timeout client 30s
    timeout server 30s
    # After a failed connection, try another member.
    retries 3
    option redispatch 1
    option httpchk GET {HEALTH_PATH}
    http-check disable-on-404
    # Two failed checks mark a member down, and end its open requests.
    default-server check inter 500ms fall 2 rise 2 on-marked-down shutdown-sessions
    # So do three failed requests in a row.
    default-server observe layer7 error-limit 3 on-error mark-down
"""


def configuration(addresses: Mapping[str, str]) -> str:
    """Return the configuration for the members with these names and IP addresses."""
    return SETTINGS + "".join(f"    server {name} {address}:{PORT}\n" for name, address in addresses.items())


def version(program: str) -> str:
    """Return a version such as 2.6.12. Raises `OSError` or `subprocess.CalledProcessError`."""
    printed = subprocess.run([program, "-v"], capture_output=True, text=True, check=True).stdout
    found = re.search(r"version ([\d.]+)", printed)
    return found[1] if found else "of unknown version"
