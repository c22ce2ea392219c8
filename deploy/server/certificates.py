"""Certificates for clients and for mutual TLS between members (one CA per cluster, one certificate per node).

    boreal auth cert ca                       ca.pem, ca.key        keep the key off the nodes
    boreal auth cert node n1 --host 10.0.0.1  n1.pem, n1.key        a single node's server certificate
    boreal auth cert client app               app.pem, app.key      authenticates a role; not valid for a member
    boreal auth cert token-key                token.pem, token.key  for `boreal auth token`

A node's identity comes from the subject alternative names in its certificate. They hold the node's name, which the
accepting side compares with the name in the peer's hello (`journal.raft.transport`), and the node's addresses, which
the connecting side's TLS library compares with the address it connected to. A peer without a certificate from the CA
fails the handshake. Only TLS 1.3 is allowed, because both ends are Boreal. Keys are elliptic-curve (P-256) and readable
only by their owner. They are not encrypted, because a node must start unattended.
"""

from __future__ import annotations

import datetime
import functools
import hmac
import ipaddress
import logging
import os
import ssl
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from journal.durable_files import replace_file, retried_if_replaced
from journal.errors import BorealError

if TYPE_CHECKING:
    from deploy.server.config import Config

logger = logging.getLogger(__name__)

CA_CERTIFICATE = "ca.pem"
CA_KEY = "ca.key"
AUTHORITY_DAYS = 3650
NODE_DAYS = 825
CLIENT_DAYS = 365
NAME_BYTES_MAX = 64  # ub-common-name, RFC 5280
OWN_CERTIFICATE = "own.pem"
OWN_KEY = "own.key"
TOKEN_PUBLIC_KEY = "token.pem"
TOKEN_KEY = "token.key"
RENEWAL_DAYS = 32  # a daily check renews a certificate before monitoring warns about it
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
_SYSTEM_BUNDLES = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem")
_CLOCK_TOLERANCE = datetime.timedelta(hours=1)
"""Certificates are backdated by this much, for nodes whose clocks are behind."""


class CertificateError(BorealError):
    """A certificate or key cannot be created or used. The message names the file."""

    sqlstate = "F0000"


def make_authority(directory: Path, *, name: str = "Boreal cluster authority", days: int = AUTHORITY_DAYS) -> None:
    """Create a certificate authority and write `ca.pem` and `ca.key`.

    Raises:
        CertificateError: A CA already exists. It is never replaced, because that would lock out every node.
        OSError: The directory cannot be written.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = _authority_builder(name, key, days).sign(key, hashes.SHA256())
    _write(directory, CA_CERTIFICATE, CA_KEY, certificate.public_bytes(serialization.Encoding.PEM), key)


def make_node(name: str, hosts: Sequence[str], authority: Path, directory: Path, *, days: int = NODE_DAYS) -> None:
    """Write `NAME.pem` and `NAME.key`, signed by the CA in `authority`, and a copy of its `ca.pem`.

    Args:
        name: Name of the node, as in `node_name` and `members`.
        hosts: IP addresses and host names at which other members connect to the node.

    Raises:
        CertificateError: There is no CA, or the node already has a certificate.
        OSError: The directory cannot be written.
    """
    for each in (name, *hosts):
        if not (each and each.isascii()):
            raise CertificateError(
                f"{each!r} is not a valid name or address; use ASCII letters, digits, dots and hyphens"
            )
    names = [x509.DNSName(name), *(_general_name(host) for host in dict.fromkeys(hosts) if host != name)]
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    _make(name, authority, directory, days, usages, x509.SubjectAlternativeName(names))


def make_client(name: str, authority: Path, directory: Path, *, days: int = CLIENT_DAYS) -> None:
    """Write `NAME.pem` and `NAME.key` for a client that logs in as role `name`, and a copy of `ca.pem`.

    The certificate is valid only for clients. Members do not accept it from a peer, even if their own CA signed it.
    """
    _make(name, authority, directory, days, [ExtendedKeyUsageOID.CLIENT_AUTH], None)


def make_self_signed(directory: Path, hosts: Sequence[str]) -> tuple[Path, Path]:
    """Return the paths of a self-signed (certificate, key) pair, creating it if it is missing.

    This is the fallback for a node without a configured certificate. Clients cannot verify it.
    """
    files = directory / OWN_CERTIFICATE, directory / OWN_KEY
    if not all(file.exists() for file in files):
        for file in files:
            file.unlink(missing_ok=True)
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Boreal node without a certificate")])
        builder = _builder(subject, subject, key.public_key(), AUTHORITY_DAYS).add_extension(
            x509.SubjectAlternativeName([_general_name(host) for host in hosts]), critical=False
        )
        certificate = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
        _write(directory, OWN_CERTIFICATE, OWN_KEY, certificate, key)
    return files


class LocalTls(NamedTuple):
    """The files of a local CA, as absolute paths.

    Attributes:
        certificate_file, key_file: For the server. They are the same file, so that a renewal replaces both atomically.
        ca_file: The CA's certificate.
        bundle_file: The system's CAs and this one, for SSL_CERT_FILE, which replaces the system's list.
    """

    certificate_file: Path
    key_file: Path
    ca_file: Path
    bundle_file: Path

    @classmethod
    def of(cls, directory: Path) -> LocalTls:
        """Return the paths that `ensure_local_tls` uses in a directory."""
        return cls(
            *(directory.absolute() / name for name in ("server.key", "server.key", CA_CERTIFICATE, "bundle.pem"))
        )


def ensure_local_tls(
    directory: Path,
    hosts: Sequence[str],
    shared: tuple[Sequence[bytes], str] | None = None,
    *,
    keeps_authority: bool = False,
) -> LocalTls:
    """Create or renew a local CA and a server certificate in a directory, and return their files.

    The CA has name constraints: it can vouch only for `hosts` and loopback, so trusting it does not expose a client's
    other connections. A certificate is replaced if it is not valid for the next `RENEWAL_DAYS` or does not fit `hosts`.
    Call this function again at least that often, and from one process at a time.

    Args:
        hosts: Addresses, host names and wildcards such as `*.dsql.us-east-1.on.aws`. Loopback is always added.
        shared: Secrets and a domain, for CAs that are the same in several directories and cover the whole domain.
            The first signs, and the others are only added to the clients' files. An empty domain means `hosts`.
        keeps_authority: Prefer the directory's present CA to that of the first secret, if it fits `hosts`.

    Raises:
        CertificateError: A file is damaged.
        OSError: The directory cannot be written.
    """
    directory.mkdir(0o700, parents=True, exist_ok=True)
    files = LocalTls.of(directory)
    hosts = sorted({*hosts, *_LOOPBACK})
    permitted = [shared[1], *_LOOPBACK] if shared and shared[1] else hosts
    subtrees = [
        x509.IPAddress(ipaddress.ip_network(name.value)) if isinstance(name, x509.IPAddress) else name
        for name in (_general_name(host.removeprefix("*.")) for host in permitted)
    ]
    constraints = x509.NameConstraints(subtrees, None)

    def builder(name: str, key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
        return _authority_builder(name, key, AUTHORITY_DAYS).add_extension(constraints, critical=True)

    (name, key), *others = map(derive_authority, dict.fromkeys(shared[0]) if shared else [os.urandom(32)])
    found = _load_fitting(directory / CA_KEY, constraints)
    if found is not None and (keeps_authority or not shared):
        # Clients keep trusting a renewed CA that has the same name and key.
        name, key = found[0].subject.rfc4514_string().removeprefix("CN="), found[1]
    if found is None or found[1].public_key() != key.public_key() or not _is_current(found[0]):
        found = _store(directory / CA_KEY, builder(name, key), key, key), key
    _ensure_leaf(files.key_file, hosts, *found)
    authorities = [found[0], *(builder(*each).sign(each[1], hashes.SHA256()) for each in others)]
    public = b"".join(each.public_bytes(serialization.Encoding.PEM) for each in authorities)
    system = next((file.read_bytes() for file in map(Path, _SYSTEM_BUNDLES) if file.is_file()), b"")
    for file, content in ((files.ca_file, public), (files.bundle_file, system + b"\n" + public)):
        if not file.exists() or file.read_bytes() != content:
            replace_file(file, content, 0o644)
    return files


def ensure_server_certificate(file: Path, directory: Path, hosts: Sequence[str]) -> None:
    """Create or renew a certificate and its key in one file, from the CA of `ensure_local_tls`, and with its errors."""
    _ensure_leaf(file, hosts, *load_pair(directory / CA_KEY))


def _ensure_leaf(
    file: Path, hosts: Sequence[str], authority: x509.Certificate, authority_key: ec.EllipticCurvePrivateKey
) -> None:
    names = x509.SubjectAlternativeName(map(_general_name, hosts))
    server = _load_fitting(file, names)
    if server is None or server[0].issuer != authority.subject or not _is_current(server[0]):
        key = ec.generate_private_key(ec.SECP256R1())
        usages = [ExtendedKeyUsageOID.SERVER_AUTH]
        builder = _leaf_builder("Boreal server", key, authority, authority_key, NODE_DAYS, usages)
        _store(file, builder.add_extension(names, critical=False), key, authority_key)


def host_names(file: Path) -> list[str]:
    """Return the DNS names of the first certificate in a PEM file, in lower case. Raise CertificateError."""
    try:
        extensions = x509.load_pem_x509_certificates(file.read_bytes())[0].extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (OSError, ValueError, x509.ExtensionNotFound) as error:
        raise CertificateError(f"could not read the host names in {file}: {error}") from error
    return [name.lower() for name in names.get_values_for_type(x509.DNSName)]


def derive_secret(secret: bytes, purpose: str) -> bytes:
    """Return 32 bytes that reveal nothing about `secret`, or about what it gives for another purpose."""
    return hmac.digest(secret, purpose.encode(), "sha256")


def derive_authority(secret: bytes) -> tuple[str, ec.EllipticCurvePrivateKey]:
    """Return the name and the key of the CA that a secret determines."""
    # 255 bits stay below the order of the curve.
    key = ec.derive_private_key((int.from_bytes(derive_secret(secret, "key")) >> 1) + 1, ec.SECP256R1())
    # Clients look a CA up by its name, and may trust those of several data directories.
    return f"Boreal local authority {derive_secret(secret, 'name')[:4].hex()}", key


def load_pair(
    file: Path, remedy: str = "remove it to have a new one created"
) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    """Load a certificate and its key from one file. Raise OSError, or CertificateError with the remedy."""
    try:
        content = file.read_bytes()
        certificate, key = x509.load_pem_x509_certificate(content), serialization.load_pem_private_key(content, None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise TypeError("the key is not an elliptic-curve key")
    except (ValueError, TypeError) as error:
        raise CertificateError(f"{file} is damaged ({error}); {remedy}") from error
    return certificate, key


def _load_fitting(
    file: Path, extension: x509.ExtensionType
) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey] | None:
    """Load what `_store` wrote. Return None if the certificate is missing or lacks the extension."""
    try:
        certificate, key = load_pair(file)
    except FileNotFoundError:
        return None
    if extension not in [each.value for each in certificate.extensions]:
        level = logging.WARNING if file.name == CA_KEY else logging.INFO  # clients must be given a new CA
        logger.log(level, "replacing %s, which is for other host names", file)
        return None
    return certificate, key


def _is_current(certificate: x509.Certificate) -> bool:
    now = datetime.datetime.now(datetime.UTC)
    return certificate.not_valid_before_utc <= now and (certificate.not_valid_after_utc - now).days >= RENEWAL_DAYS


def _store(
    file: Path, builder: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey, signer: ec.EllipticCurvePrivateKey
) -> x509.Certificate:
    """Sign a certificate and write it to one file together with its private key."""
    certificate = builder.sign(signer, hashes.SHA256())
    replace_file(file, certificate.public_bytes(serialization.Encoding.PEM) + private_pem(key))
    return certificate


def make_token_key(directory: Path) -> None:
    """Write `token.key`, which signs tokens, and `token.pem`, with which nodes verify them.

    Raises:
        CertificateError: A token key already exists.
        OSError: The directory cannot be written.
    """
    key = ed25519.Ed25519PrivateKey.generate()
    public = key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    _write(directory, TOKEN_PUBLIC_KEY, TOKEN_KEY, public, key)


def load_token_key(file: Path) -> ed25519.Ed25519PrivateKey:
    """Load a private key written by `make_token_key`. Raise CertificateError if it is unreadable or invalid."""
    try:
        key = serialization.load_pem_private_key(file.read_bytes(), None)
    except (OSError, ValueError, TypeError) as error:
        raise CertificateError(f"{file}: {error}; name a key from `boreal auth cert token-key`") from error
    if not isinstance(key, ed25519.Ed25519PrivateKey):
        raise CertificateError(f"{file} is not a key created by `boreal auth cert token-key`")
    return key


def _make(
    name: str,
    authority: Path,
    directory: Path,
    days: int,
    usages: Sequence[x509.ObjectIdentifier],
    names: x509.SubjectAlternativeName | None,
) -> None:
    if not 0 < len(name.encode()) <= NAME_BYTES_MAX or "/" in name:
        raise CertificateError(f"{name!r} cannot name a certificate; use 1 to {NAME_BYTES_MAX} bytes and no slash")
    certificate_file, key_file = authority / CA_CERTIFICATE, authority / CA_KEY
    try:
        issuer = x509.load_pem_x509_certificate(certificate_file.read_bytes())
        issuer_key = serialization.load_pem_private_key(key_file.read_bytes(), None)
    except (OSError, ValueError, TypeError) as error:
        raise CertificateError(
            f"no certificate authority in {authority}: {error}; create one with `boreal auth cert ca --out DIR`"
        ) from error
    if not isinstance(issuer_key, ec.EllipticCurvePrivateKey):
        raise CertificateError(f"{key_file} is not a key created by `boreal auth cert ca`")
    key = ec.generate_private_key(ec.SECP256R1())
    builder = _leaf_builder(name, key, issuer, issuer_key, days, usages)
    if names is not None:
        builder = builder.add_extension(names, critical=False)
    certificate = builder.sign(issuer_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    _write(directory, f"{name}.pem", f"{name}.key", certificate, key)
    copy = directory / CA_CERTIFICATE
    if not copy.exists():
        copy.write_bytes(certificate_file.read_bytes())


@retried_if_replaced
def peer_contexts(ca_file: str, certificate_file: str, key_file: str) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return (server context, client context) for mutual TLS between members.

    Raises:
        CertificateError: A file is missing or not PEM, or the key does not match the certificate.
    """
    made = []
    for protocol in (ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT):
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED
        try:
            context.load_verify_locations(ca_file)
        except OSError as error:  # includes ssl.SSLError
            raise CertificateError(f"peer_ca_file {ca_file}: {error}") from error
        try:
            context.load_cert_chain(certificate_file, key_file)
        except OSError as error:
            files = f"peer_certificate_file {certificate_file}, peer_key_file {key_file}"
            raise CertificateError(f"{files}: {error}") from error
        made.append(context)
    made[0].num_tickets = 0  # A resumed session would outlive its certificate.
    return made[0], made[1]


class ChangingContext(ssl.SSLContext):
    """Gives each connection of an event loop the context that is current then. A context cannot forget a CA."""

    _current: Callable[[], tuple[ssl.SSLContext, ssl.SSLContext]]

    @classmethod
    def pair(
        cls, current: Callable[[], tuple[ssl.SSLContext, ssl.SSLContext]]
    ) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        """Return (server context, client context) for a function that returns the same."""
        server, client = cls(ssl.PROTOCOL_TLS_SERVER), cls(ssl.PROTOCOL_TLS_CLIENT)
        server._current = client._current = current
        return server, client

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        """Begin a connection. Raise OSError if the current context cannot be made."""
        try:
            return self._current()[self.protocol == ssl.PROTOCOL_TLS_CLIENT].wrap_bio(*arguments, **options)
        except CertificateError as error:
            raise OSError(str(error)) from error


def following_peer_contexts(*files: str) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return `peer_contexts` that use, for each new connection, only what the files contain at that time."""
    load = functools.lru_cache(1)(lambda *_: peer_contexts(*files))
    return ChangingContext.pair(lambda: load(*[(each.st_ino, each.st_mtime_ns) for each in map(os.stat, files)]))


def renew_peer_contexts(contexts: Iterable[ssl.SSLContext], ca_file: str, certificate_file: str, key_file: str) -> None:
    """Reload the files into contexts from `peer_contexts`. This affects only new connections.

    Previously loaded CAs stay trusted, so that members can switch to a new CA one at a time.

    Raises:
        CertificateError: The files are invalid. The contexts are unchanged.
    """
    peer_contexts(ca_file, certificate_file, key_file)
    for context in contexts:
        context.load_verify_locations(ca_file)
        context.load_cert_chain(certificate_file, key_file)


def names_in(certificate_file: str) -> list[str]:
    """Return a certificate's subject alternative names. Raise CertificateError if they cannot be read."""
    try:
        certificate = x509.load_pem_x509_certificate(Path(certificate_file).read_bytes())
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (OSError, ValueError, x509.ExtensionNotFound) as error:
        raise CertificateError(f"peer_certificate_file {certificate_file}: {error}") from error
    return [str(name.value) for name in names]


def certificate_expiry_times(config: Config) -> dict[str, float]:
    """Return the expiry time of each configured certificate, in Unix seconds, keyed by setting name.

    An unreadable file is logged and omitted. Reloading the node reports the reason.
    """
    found, settings = {}, config.by_name()
    for setting in ("peer_ca_file", "peer_certificate_file", "tls_certificate_file", "tls_client_ca_file"):
        file = settings[setting]
        if file:
            try:
                found[setting] = expiry_time(Path(file))
            except (OSError, ValueError) as error:
                logger.warning("%s %s: %s", setting, file, error)
    return found


def expiry_time(file: Path) -> float:
    """Return the Unix time at which the first of a file's certificates expires. Raise OSError or ValueError."""
    return min(each.not_valid_after_utc.timestamp() for each in x509.load_pem_x509_certificates(file.read_bytes()))


def _authority_builder(name: str, key: ec.EllipticCurvePrivateKey, days: int) -> x509.CertificateBuilder:
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    return (
        _builder(subject, subject, key.public_key(), days)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _leaf_builder(
    name: str,
    key: ec.EllipticCurvePrivateKey,
    issuer: x509.Certificate,
    issuer_key: ec.EllipticCurvePrivateKey,
    days: int,
    usages: Sequence[x509.ObjectIdentifier],
) -> x509.CertificateBuilder:
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    return (
        _builder(subject, issuer.subject, key.public_key(), days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), critical=False)
    )


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, days: int
) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC)
    return (
        x509.CertificateBuilder(issuer, subject, key, x509.random_serial_number())
        .not_valid_before(now - _CLOCK_TOLERANCE)
        .not_valid_after(now + datetime.timedelta(days))
    )


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _write(
    directory: Path,
    certificate_name: str,
    key_name: str,
    public: bytes,
    key: ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey,
) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for name in (certificate_name, key_name):
        if (directory / name).exists():
            raise CertificateError(f"{directory / name} already exists; remove it first to replace it")
    # Create the key with mode 0600, so that it is never readable by others, as it would be before a chmod.
    descriptor = os.open(directory / key_name, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(private_pem(key))
    (directory / certificate_name).write_bytes(public)


def private_pem(key: ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey) -> bytes:
    """Return a private key in PEM, unencrypted."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
