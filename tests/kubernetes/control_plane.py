"""Starts etcd, the API server, the controller manager and CoreDNS, and provides clients for the API."""

import json
import secrets
import ssl
import subprocess
import time
from contextlib import suppress
from functools import cache
from pathlib import Path

import httpx
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

STATE = Path("/run/kubernetes")
"""On a tmpfs of the harness's mount namespace, so it disappears with the harness."""
BRIDGE = "pods"
CONTROL_ADDRESS = "10.244.0.1"
"""The address of the API server, and of the name server without a cache."""
CACHE_ADDRESS = "10.244.0.2"
"""The address of the name server that caches answers, including negative ones, for up to 30 s."""
NODE = "node"

_SERVER = f"https://{CONTROL_ADDRESS}:6443"
_TOKEN = secrets.token_hex()
_CERTIFICATE = STATE / "certificates/apiserver.crt"
_CONTROLLERS = "deployment,replicaset,statefulset,disruption,endpointslice,serviceaccount,garbagecollector"
_ZONES = """
cluster.local {{
    bind {address}
    kubernetes {{
        kubeconfig {state}/kubeconfig test
        ttl 30
    }}
    {cache}
    loadbalance
}}
. {{
    bind {address}
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


def run(*command, stdin=None):
    """Run a command and return its output. Raises `RuntimeError` with its errors if it fails."""
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if result.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))} failed: {result.stderr}")
    return result.stdout


def ip(arguments):
    run("ip", *arguments.split())


def kubectl(*arguments, stdin=None):
    options = f"--kubeconfig={STATE}/kubeconfig", f"--cache-dir={STATE}/kubectl", "--warnings-as-errors"
    return run("kubectl", *options, *arguments, stdin=stdin)


def wait_until(condition, what, limit=180):
    """Poll, slowly enough to leave the CPU to the pods. Raises `TimeoutError` after `limit` seconds."""
    deadline = time.monotonic() + limit
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {limit} s for {what}")
        time.sleep(0.5)


@cache
def api():
    """Return the client of the API server, which raises on an error status."""
    return httpx.Client(
        base_url=f"{_SERVER}/api/v1",
        headers={"Authorization": f"Bearer {_TOKEN}"},
        verify=ssl.create_default_context(cafile=_CERTIFICATE),
        event_hooks={"response": [httpx.Response.raise_for_status]},
        timeout=60,
    )


def exists(path):
    with suppress(httpx.HTTPError, OSError):
        return api().get(path).is_success
    return False


def list_workloads(namespace, kind):
    return api().get(f"{_SERVER}/apis/apps/v1/namespaces/{namespace}/{kind}").json()["items"]


def evict(namespace, pod):
    """Request an eviction as `kubectl drain` does, and return whether the disruption budget allowed it."""
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    try:
        api().post(f"/namespaces/{namespace}/pods/{pod}/eviction", json=eviction)
    except httpx.HTTPStatusError as error:
        if error.response.status_code != httpx.codes.TOO_MANY_REQUESTS:
            raise
        return False
    return True


def start(logs):
    """Start the servers, and return when they are usable. They end with the harness's PID namespace."""

    def serve(program, *arguments):
        with (logs / f"{program}.log").open("w") as log:
            subprocess.Popen([program, *arguments], cwd=STATE, stdout=log, stderr=log)

    _create_network()
    _write_configuration()
    serve("etcd", "--data-dir=etcd")
    serve(
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        f"--bind-address={CONTROL_ADDRESS}",
        f"--advertise-address={CONTROL_ADDRESS}",
        f"--cert-dir={_CERTIFICATE.parent}",
        "--token-auth-file=tokens",
        "--authorization-mode=RBAC",
        "--service-cluster-ip-range=10.96.0.0/16",
        "--service-account-issuer=https://kubernetes.default.svc",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
    )
    wait_until(lambda: exists(f"{_SERVER}/readyz"), "kube-apiserver")
    api().post("/nodes", json={"metadata": {"name": NODE}})
    serve(
        "kube-controller-manager",
        "--kubeconfig=kubeconfig",
        "--leader-elect=false",
        "--secure-port=0",
        f"--controllers={_CONTROLLERS}",
    )
    serve("coredns", "-conf", "Corefile")
    wait_until(lambda: exists("/namespaces/default/serviceaccounts/default"), "kube-controller-manager")


def _create_network():
    ip("link set lo up")
    # Without a fixed MAC address, the bridge would change it as pods come and go.
    ip(f"link add {BRIDGE} address 02:00:00:00:00:01 up type bridge")
    for address in (CONTROL_ADDRESS, CACHE_ADDRESS):
        ip(f"addr add {address}/16 dev {BRIDGE}")


def _write_configuration():
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    (STATE / "accounts.key").write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
    )
    (STATE / "tokens").write_text(f"{_TOKEN},admin,admin,system:masters\n")
    cluster = {"server": _SERVER, "certificate-authority": str(_CERTIFICATE)}
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": _TOKEN}}],
    }
    (STATE / "kubeconfig").write_text(json.dumps(kubeconfig))
    (STATE / "Corefile").write_text(
        _ZONES.format(address=CONTROL_ADDRESS, state=STATE, cache="")
        + _ZONES.format(address=CACHE_ADDRESS, state=STATE, cache="cache 30")
    )
