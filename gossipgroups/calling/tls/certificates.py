"""TLS certificates that prove the possession of a cluster key.

Every holder of a key derives the same certificate authority from it and the cluster's name, and signs a
certificate for its own node. So nothing is distributed or stored, and a key rotation rotates the authority.
Releases must agree on the derivation and on the names (docs/internals/protocol.md).

`cryptography.x509` takes long to import, so only a sealed call imports this module.
"""

import os
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from gossipgroups.errors import hides_variables
from gossipgroups.protocol.ids import encode_name
from gossipgroups.protocol.keys import Key

CURVE = ec.SECP256R1()
"""gRPC does not support Ed25519."""
SCALAR_BYTES = 31
"""A number of this size is always below the order of the curve."""
PURPOSE = b"gossipgroups certificate authority\0"
NOT_BEFORE = datetime(1950, 1, 1, tzinfo=UTC)
NOT_AFTER = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""A wrong clock must not stop calls. Only the removal of its key ends a certificate."""


class Certificate:
    """One node's certificate under one cluster key. It serves both as a server's and as a client's."""

    @hides_variables
    def __init__(self, key: Key, cluster: str, host_name: str) -> None:
        authority_key = derive_authority_key(key, cluster)
        self._private_key = ec.generate_private_key(CURVE)
        issuer = _common_name(f"gossipgroups key {key.id}")
        self.authority_pem = _sign(_describe_authority(issuer, authority_key), issuer, authority_key)
        self.pem = _sign(_describe_node(host_name, self._private_key), issuer, authority_key)

    def export_private_key(self) -> bytes:
        """Return the unencrypted private key, for a library that reads it from memory."""
        return self._private_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())

    @hides_variables
    def load_into(self, context: ssl.SSLContext) -> None:
        """Make a context present this certificate, and trust its authority."""
        context.load_verify_locations(cadata=self.authority_pem.decode("ascii"))
        password = os.urandom(32).hex().encode("ascii")  # the file may reach a disk
        encryption = BestAvailableEncryption(password)
        private_key = self._private_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption)
        with _as_file(self.pem) as certificate_path, _as_file(private_key) as key_path:
            context.load_cert_chain(certificate_path, key_path, password=password)


@hides_variables
def derive_authority_key(key: Key, cluster: str) -> ec.EllipticCurvePrivateKey:
    """Return the private key of the authority that all holders of a key share."""
    scalar = HKDF(SHA256(), SCALAR_BYTES, salt=None, info=PURPOSE + encode_name(cluster)).derive(key.secret)
    return ec.derive_private_key(int.from_bytes(scalar, "big") + 1, CURVE)


def _describe_authority(name: x509.Name, private_key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder(subject_name=name, public_key=private_key.public_key())
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(is_authority=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(private_key.public_key()), critical=False)
    )


def _describe_node(host_name: str, private_key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
    roles = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    return (
        x509.CertificateBuilder(subject_name=_common_name(host_name), public_key=private_key.public_key())
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(is_authority=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(roles), critical=False)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host_name)]), critical=False)
    )


def _sign(
    subject: x509.CertificateBuilder, issuer: x509.Name, authority_key: ec.EllipticCurvePrivateKey
) -> bytes:
    identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(authority_key.public_key())
    return (
        subject.issuer_name(issuer)
        .serial_number(x509.random_serial_number())
        .not_valid_before(NOT_BEFORE)
        .not_valid_after(NOT_AFTER)
        .add_extension(identifier, critical=False)
        .sign(authority_key, SHA256())
        .public_bytes(Encoding.PEM)
    )


def _common_name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _key_usage(*, is_authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_authority,
        key_cert_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        crl_sign=False,
        encipher_only=False,
        decipher_only=False,
    )


@contextmanager
def _as_file(content: bytes) -> Iterator[str]:
    """Yield a path that can be read once. `ssl` loads only paths, and a container may be read-only."""
    read_end, write_end = os.pipe()
    try:
        with open(write_end, "wb") as pipe:
            pipe.write(content)  # a few hundred bytes fit into any pipe
        if os.path.exists(path := f"/dev/fd/{read_end}"):
            yield path
            return
    finally:
        os.close(read_end)
    with tempfile.NamedTemporaryFile("wb", delete_on_close=False) as file:  # as on Windows
        file.write(content)
        file.close()
        yield file.name
