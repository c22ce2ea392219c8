"""A host's own key, which never leaves it. Certificates are passed in DER.

The key is a CA under one name for each *scope*: a journal, whose nodes on this host it certifies, or the hosts that
join through this one. A host accepts another one in a scope by cross-signing that name, so a certificate is of no use
in any other scope. Only the control state ends their validity, so a wrong clock does no harm.
"""

from __future__ import annotations

import asyncio
import base64
import datetime
import hashlib
import ssl
from collections.abc import Iterable, Sequence
from pathlib import Path

from cryptography import x509
from cryptography.fernet import Fernet
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from cryptography.x509.oid import NameOID

from deploy.server.certificates import derive_secret, load_pair, peer_contexts, private_pem
from journal.durable_files import replace_file

FILE_NAME = "host.key"
LINK, PROXY, JOIN = "host", "relay", "join"
"""The TLS server names under which a host itself is reached on its fleet port."""
_HOSTS = "hosts"
_ALWAYS = datetime.datetime(1970, 1, 1), datetime.datetime(9999, 1, 1)


class HostKey:
    """A private key and its certificate. The constructor creates a new one, with a certificate from itself."""

    def __init__(self, name: str, pair: tuple[x509.Certificate, ec.EllipticCurvePrivateKey] | None = None) -> None:
        self.name = name
        self._key = pair[1] if pair else ec.generate_private_key(ec.SECP256R1())
        self.certificate = (
            pair[0].public_bytes(Encoding.DER) if pair else self._issue(_HOSTS, self._key.public_key(), _names(name))
        )

    @classmethod
    def read(cls, directory: Path) -> HostKey:
        """Load the key in a host's directory. Raise OSError or CertificateError."""
        pair = load_pair(directory / FILE_NAME, "join the fleet again with `boreal fleet join`")
        return cls(_common_name(pair[0].subject), pair)

    def write(self, directory: Path) -> None:
        """Store the key durably. Raise OSError."""
        replace_file(directory / FILE_NAME, _pem([self.certificate]).encode() + private_pem(self._key))

    def admit(self, certificate: bytes) -> bytes:
        """Return a certificate from this host for the name and the key of one that joins."""
        return self._issue(_HOSTS, _public_key(certificate), _names(name_in(certificate)))

    def node_credentials(self, journal: str, names: Sequence[str], hosts: Iterable[bytes]) -> tuple[str, str]:
        """Return in PEM the CAs for a journal's nodes on these hosts, and a new certificate with its key."""
        key = ec.generate_private_key(ec.SECP256R1())
        identity = _pem([self._issue(journal, key.public_key(), names)]) + private_pem(key).decode()
        return _pem(self._authorities(journal, hosts)), identity

    def contexts(
        self, directory: Path, hosts: Iterable[bytes] = (), issuers: Iterable[bytes] = ()
    ) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        """Return (server, client) contexts that accept this host, `hosts`, and those that `issuers` have admitted."""
        trusted = [*hosts, *self._authorities(_HOSTS, issuers)]
        file = str(directory / FILE_NAME)
        contexts = peer_contexts(file, file, file)
        for context in contexts:
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            context.load_verify_locations(cadata=b"".join(trusted))
        return contexts

    def cipher(self, other: bytes) -> Fernet:
        """Return a cipher that only this key and that of the other certificate can derive (ECDH)."""
        secret = derive_secret(self._key.exchange(ec.ECDH(), _public_key(other)), "fleet keys")
        return Fernet(base64.urlsafe_b64encode(secret))

    def _authorities(self, scope: str, hosts: Iterable[bytes]) -> list[bytes]:
        keys = map(_public_key, {self.certificate, *hosts})
        return [self._issue(scope, key, [_scoped(key, scope)], is_authority=True) for key in keys]

    def _issue(
        self, scope: str, key: ec.EllipticCurvePublicKey, names: Sequence[str], *, is_authority: bool = False
    ) -> bytes:
        return _sign(_scoped(self._key.public_key(), scope), self._key, key, names, is_authority=is_authority)


def name_in(certificate: bytes) -> str:
    """Return the name of the host that has a certificate."""
    return _common_name(x509.load_der_x509_certificate(certificate).subject)


def issuer_of(certificate: bytes) -> str:
    """Return the `scoped_name` of the host that has admitted the one with this certificate."""
    return _common_name(x509.load_der_x509_certificate(certificate).issuer)


def scoped_name(certificate: bytes) -> str:
    """Return the name under which the host with this certificate admits others."""
    return _scoped(_public_key(certificate), _HOSTS)


def fingerprint(content: bytes) -> str:
    """Return a hash of 128 bits."""
    return hashlib.sha256(content).hexdigest()[:32]


def peer_certificate(writer: asyncio.StreamWriter) -> bytes:
    """Return the certificate of the other end of a TLS connection. Raise ConnectionError if it has ended."""
    if writer.is_closing():
        raise ConnectionResetError
    return bytes(writer.get_extra_info("ssl_object").getpeercert(binary_form=True))


def _sign(
    issuer: str,
    signer: ec.EllipticCurvePrivateKey,
    key: ec.EllipticCurvePublicKey,
    names: Sequence[str],
    *,
    is_authority: bool = False,
) -> bytes:
    signed_by, subject = (x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, each)]) for each in (issuer, names[0]))
    builder = x509.CertificateBuilder(signed_by, subject, key, x509.random_serial_number(), *_ALWAYS)
    builder = builder.add_extension(x509.BasicConstraints(is_authority, None), critical=True)
    if not is_authority:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(x509.DNSName, names)), critical=False)
    return builder.sign(signer, SHA256()).public_bytes(Encoding.DER)


def _scoped(key: ec.EllipticCurvePublicKey, scope: str) -> str:
    return f"{scope} {fingerprint(key.public_bytes(Encoding.X962, PublicFormat.CompressedPoint))}"


def _public_key(certificate: bytes) -> ec.EllipticCurvePublicKey:
    if not isinstance(key := x509.load_der_x509_certificate(certificate).public_key(), ec.EllipticCurvePublicKey):
        raise ValueError("a host needs an elliptic-curve key")
    return key


def _names(host: str) -> list[str]:
    return [host, LINK, PROXY]


def _common_name(name: x509.Name) -> str:
    return name.rfc4514_string().removeprefix("CN=")


def _pem(certificates: Iterable[bytes]) -> str:
    return "".join(map(ssl.DER_cert_to_PEM_cert, certificates))
