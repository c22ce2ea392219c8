"""TLS as an in-memory byte filter inside the connection.

`TlsChannel` sits between the transport and the connection and converts between ciphertext and plaintext. It is used
instead of asyncio's `start_tls` because the protocol switches to TLS in the middle of a connection, and with direct TLS
the client's first record has already been read by the time it is recognized. Feeding that record to a filter takes one
call, whereas replacing the transport needs a task and offers no way to pass the record in. The filter also preserves
one write per batch.

The channel binding type is `tls-server-end-point` (RFC 5929), a hash of the server certificate. PostgreSQL clients use
no other type.
"""

from __future__ import annotations

import ssl
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes

from journal.durable_files import retried_if_replaced

ALPN = "postgresql"
FIRST_BYTE = 0x16
"""The first byte of a TLS handshake record. A startup packet that began with it would exceed the length limit."""

_READ_BYTES = 256 * 1024


@dataclass(frozen=True)
class ServerTls:
    """The TLS configuration of a listener.

    Args:
        context: The server-side SSL context.
        end_point: The `tls-server-end-point` data, or None if the certificate's signature algorithm has no hash
            (Ed25519).
    """

    context: ssl.SSLContext
    end_point: bytes | None


@retried_if_replaced
def load_server_tls(
    certificate_file: Path | str, key_file: Path | str, client_ca_file: Path | str | None = None
) -> ServerTls:
    """Load a certificate chain (PEM, leaf first) and private key for serving TLS 1.2 or later.

    Args:
        client_ca_file: The CAs that sign client certificates. A client certificate is optional, but an invalid one
            fails the handshake.

    Raises:
        OSError, ssl.SSLError, ValueError: A file is missing or not PEM, or the key does not match the certificate.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(certificate_file, key_file)
    context.set_alpn_protocols([ALPN])
    context.options |= ssl.OP_NO_TICKET  # A resumed session skips the verification of the client's certificate.
    context.num_tickets = 0
    if client_ca_file is not None:
        context.verify_mode = ssl.CERT_OPTIONAL
        context.load_verify_locations(client_ca_file)
    leaf = x509.load_pem_x509_certificates(Path(certificate_file).read_bytes())[0]
    return ServerTls(context, end_point_binding(leaf))


def end_point_binding(certificate: x509.Certificate) -> bytes | None:
    """Return the `tls-server-end-point` data of a certificate (RFC 5929, section 4).

    This is the certificate's hash under the hash algorithm of its signature, with SHA-256 replacing MD5 and SHA-1.
    Return None if the signature has no hash algorithm.
    """
    algorithm = certificate.signature_hash_algorithm
    if algorithm is None:
        return None
    if isinstance(algorithm, hashes.MD5 | hashes.SHA1):
        algorithm = hashes.SHA256()
    return certificate.fingerprint(algorithm)


class TlsChannel:
    """The server side of one TLS connection. The caller performs all I/O.

    Methods raise `ssl.SSLError` on a TLS protocol error. The caller should then send `outgoing` (an alert) and close
    the connection.
    """

    def __init__(self, context: ssl.SSLContext) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._object = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self.context = context
        self.established = False
        self.closed_by_peer = False

    @property
    def version(self) -> str | None:
        """Return the negotiated protocol version, such as TLSv1.3."""
        return self._object.version()

    @property
    def cipher(self) -> str | None:
        """Return the negotiated cipher, such as TLS_AES_256_GCM_SHA384."""
        cipher = self._object.cipher()
        return cipher[0] if cipher else None

    @property
    def cipher_bits(self) -> int | None:
        """Return the key length of the cipher in bits."""
        cipher = self._object.cipher()
        return cipher[2] if cipher else None

    @property
    def certificate(self) -> bytes | None:
        """Return the verified, DER-encoded client certificate, or None if none was sent or requested."""
        return self._object.getpeercert(binary_form=True)

    @property
    def alpn(self) -> str | None:
        """Return the application protocol negotiated through ALPN, or None."""
        return self._object.selected_alpn_protocol()

    def receive(self, data: bytes) -> bytes:
        """Consume ciphertext and return the available plaintext. Afterward, `outgoing` may have bytes to send."""
        self._incoming.write(data)
        if not self.established:
            try:
                self._object.do_handshake()
            except ssl.SSLWantReadError:
                return b""
            self.established = True
        chunks = []
        while True:
            try:
                chunk = self._object.read(_READ_BYTES)
            except ssl.SSLWantReadError:
                break
            except ssl.SSLZeroReturnError:
                self.closed_by_peer = True
                break
            if not chunk:
                self.closed_by_peer = True
                break
            chunks.append(chunk)
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def encrypt(self, data: bytes) -> bytes:
        """Return the ciphertext for `data`, preceded by any pending TLS protocol output."""
        view = memoryview(data)
        while view:
            view = view[self._object.write(view) :]
        return self._outgoing.read()

    def outgoing(self) -> bytes:
        """Return pending TLS protocol output: handshake messages, alerts and key updates."""
        return self._outgoing.read()

    def close_notify(self) -> bytes:
        """Return the close_notify alert to send before closing the connection."""
        if self.established:
            try:
                self._object.unwrap()
            except ssl.SSLError:
                pass  # want-read: the peer's close_notify is not awaited; other errors: the peer is gone
        return self._outgoing.read()
