"""Host certificates, issued by two CAs whose keys stay on the operator's machine.

members/ca.key    its certificates grant access to the peer ports
clients/ca.key    its certificates only identify a node to clients and grant no access
"""

from __future__ import annotations

import datetime
import tempfile
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from deploy.certificates import CA_CERTIFICATE, make_authority, make_node

KINDS = ("members", "clients")
RENEW_DAYS = 60
"""A certificate that expires within this many days is reissued."""


def authority(kept: Path, kind: str) -> Path:
    """Return the directory of the `members` or `clients` CA, creating the CA if it is missing."""
    directory = kept / kind
    if not (directory / CA_CERTIFICATE).exists():
        make_authority(directory, name=f"Boreal {kept.name}: {kind}")
    return directory


def is_certificate_current(certificate: str, authority_certificate: str, name: str, *addresses: str) -> bool:
    """Check whether the CA issued the certificate for this name and these addresses, and it needs no renewal yet.

    Both certificates are PEM text. Return False if `certificate` is "" or expires within `RENEW_DAYS` days.
    """
    if not certificate:
        return False
    found = x509.load_pem_x509_certificate(certificate.encode())
    issuer = x509.load_pem_x509_certificate(authority_certificate.encode())
    try:
        found.verify_directly_issued_by(issuer)
        names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, InvalidSignature, x509.ExtensionNotFound):
        return False
    soon = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=RENEW_DAYS)
    return {str(each.value) for each in names} == {name, *addresses} and found.not_valid_after_utc > soon


def make(directory: Path, name: str, *addresses: str) -> dict[str, str]:
    """Issue a node certificate and return the contents of node.key, node.pem and ca.pem by file name.

    No copy is kept on the operator's machine.
    """
    with tempfile.TemporaryDirectory() as temporary:
        made = Path(temporary)
        make_node(name, addresses, directory, made)
        return {
            "node.key": (made / f"{name}.key").read_text(),
            "node.pem": (made / f"{name}.pem").read_text(),
            "ca.pem": (made / CA_CERTIFICATE).read_text(),
        }
