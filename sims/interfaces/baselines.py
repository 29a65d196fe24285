"""Starts the other systems on loopback, each with its own encryption."""

import os
import socket
import subprocess
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from importlib import import_module
from ipaddress import ip_address
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from sims.interfaces.timing import wait_until
from sims.processes.cluster import WorkerFailed

LOOPBACK = "127.0.0.1"


def generate_key() -> str:
    """Return a key for kinship or Serf."""
    return b64encode(os.urandom(32)).decode()


def kinship_config(name: str, key: str) -> Any:
    kinship = import_module("kinship")  # not installed where types are checked
    return kinship.Config.lan(name=name, bind=f"{LOOPBACK}:0", keys=[key])


def _find_free_ports() -> tuple[int, int]:
    with socket.create_server((LOOPBACK, 0)) as first, socket.create_server((LOOPBACK, 0)) as second:
        return first.getsockname()[1], second.getsockname()[1]


@contextmanager
def _run_server(command: list[str], port: int) -> Iterator[int]:
    """Yield a server's process id, once its port is open."""

    def is_listening() -> bool:
        if server.poll() is not None:
            raise WorkerFailed(f"{command[0]} exited with status {server.returncode}")
        with socket.socket() as probe:
            return probe.connect_ex((LOOPBACK, port)) == 0

    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
        try:
            wait_until(is_listening, command[0])
            yield server.pid
        finally:
            server.kill()


def _write_certificate(path: Path) -> None:
    """Write a self-signed certificate for loopback, and its private key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "redis")])
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(days=1))
    addresses = x509.SubjectAlternativeName([x509.IPAddress(ip_address(LOOPBACK))])
    certificate = builder.add_extension(addresses, critical=False).sign(key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    path.write_bytes(certificate.public_bytes(pem) + private)


class Redis(NamedTuple):
    """A running server, with a URL for each of its ports."""

    pid: int
    plain_url: str
    tls_url: str

    @property
    def tooz_url(self) -> str:
        """Its long timeout keeps members alive, although nobody sends their heartbeats."""
        return self.tls_url.replace("rediss:", "redis:") + "&ssl=true&membership_timeout=600"


@contextmanager
def run_redis() -> Iterator[Redis]:
    plain_port, tls_port = _find_free_ports()
    with TemporaryDirectory() as folder:
        pem = Path(folder, "redis.pem")
        _write_certificate(pem)
        command = ["redis-server", "--bind", LOOPBACK, "--port", str(plain_port), "--save", ""]
        command += ["--dir", folder, "--tls-port", str(tls_port), "--tls-auth-clients", "no"]
        command += ["--tls-cert-file", str(pem), "--tls-key-file", str(pem)]
        with _run_server(command, plain_port) as pid:
            tls_url = f"rediss://{LOOPBACK}:{tls_port}?ssl_ca_certs={pem}"
            yield Redis(pid, f"redis://{LOOPBACK}:{plain_port}", tls_url)


@contextmanager
def run_serf() -> Iterator[str]:
    """Yield the option with which a command reaches a lone agent."""
    gossip_port, rpc_port = _find_free_ports()
    option = f"-rpc-addr={LOOPBACK}:{rpc_port}"
    command = ["serf", "agent", f"-bind={LOOPBACK}:{gossip_port}", f"-encrypt={generate_key()}", option]
    with _run_server(command, rpc_port):
        yield option
