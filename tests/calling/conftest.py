import ssl
from datetime import UTC, datetime, timedelta

import httpx
import httpx2
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.calling.world import GROUP


@pytest.fixture
def certificate(tmp_path):
    """A file with a key, and a self-signed certificate for the group's name."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name.from_rfc4514_string(f"CN={GROUP}")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(1), now + timedelta(1))
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(GROUP)]), critical=False)
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (path := tmp_path / "agents.pem").write_bytes(
        private + builder.sign(key, hashes.SHA256()).public_bytes(pem)
    )
    return path


@pytest.fixture(autouse=True)
def _skip_loading_certificates(monkeypatch):
    """Loading the system's certificates takes longer than most of these tests take to run."""
    for http in (httpx, httpx2):
        monkeypatch.setattr(http, "create_ssl_context", lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
