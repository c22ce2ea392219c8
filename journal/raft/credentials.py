"""Checks that the TLS certificate of a connecting peer identifies a cluster member.

TLS has already verified that the cluster's certificate authority signed the certificate. The same authority may also
have signed certificates for database clients. Those are valid for client authentication only (extended key usage, RFC
5280 §4.2.1.12), whereas a member also accepts connections and so needs server authentication.
"""

from __future__ import annotations

import asyncio
import ssl

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID


def certificate_refusal(name: str, writer: asyncio.StreamWriter) -> str:
    """Return the reason why the peer's certificate is not valid for the member `name`, or "" if it is valid."""
    connection: ssl.SSLObject = writer.get_extra_info("ssl_object")
    encoded = connection.getpeercert(binary_form=True)
    assert encoded is not None  # the handshake requires a certificate
    extensions = x509.load_der_x509_certificate(encoded).extensions

    # Without this check, any holder of a certificate could speak in the name of any member.
    try:
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value.get_values_for_type(x509.DNSName)
    except x509.ExtensionNotFound:
        names = []
    if name not in names:
        return f"the certificate of {name} names only {names}"

    # A database user may have the same name as a member.
    try:
        usages = extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return ""  # no extended key usage: valid for any purpose
    if ExtendedKeyUsageOID.SERVER_AUTH not in usages:
        return f"the certificate of {name} is for clients, not for members"
    return ""
