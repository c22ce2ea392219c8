"""Password verifiers and the SCRAM-SHA-256 exchange, with and without channel binding.

`scram-sha-256` implements RFC 5802 and RFC 7677 as PostgreSQL does: the user name comes from the startup packet, and
the one in the SCRAM message is ignored. libpq sends an empty name there, which the server side of the `scramp` library
rejects, so the exchange is implemented here and `scramp` provides only SASLprep. The database stores only a verifier:

    SCRAM-SHA-256$<iterations>:<salt, base64>$<StoredKey, base64>:<ServerKey, base64>

If the user does not exist or has no password, the exchange runs to completion against a mock verifier, so that the
responses do not reveal which roles exist. The mock salt is derived from the user name and a per-process secret, so
comparing two nodes does reveal it (SECURITY.md). All secrets are compared in constant time.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import re
import secrets
import stringprep
import unicodedata
from dataclasses import dataclass

from scramp import ScramException
from scramp.utils import saslprep

from frontend.errors import SqlError, unsupported
from frontend.wire.codec.messages import protocol_violation

SCRAM = "SCRAM-SHA-256"
SCRAM_PLUS = "SCRAM-SHA-256-PLUS"
DEFAULT_ITERATIONS = 4096
SALT_BYTES = 16
VERIFIER_LENGTH_MAX = 512
"""The limit of PostgreSQL 18. A verifier's salt is sent to clients that have not logged in."""
_NORMALIZED_LENGTH_MAX = 1024
SASL_MESSAGE_BYTES_MAX = 1024
PASSWORD_MESSAGE_BYTES_MAX = 65535

_MOCK_SECRET = secrets.token_bytes(32)


# --- verifiers ----------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class ScramVerifier:
    """The stored form of a password."""

    iterations: int
    salt: bytes
    stored_key: bytes
    server_key: bytes

    def __str__(self) -> str:
        salt, stored, server = (base64.b64encode(x).decode() for x in (self.salt, self.stored_key, self.server_key))
        return f"{SCRAM}${self.iterations}:{salt}${stored}:{server}"


_VERIFIER = re.compile(r"SCRAM-SHA-256\$(\d{1,9}):([A-Za-z0-9+/=]+)\$([A-Za-z0-9+/=]+):([A-Za-z0-9+/=]+)")


def parse_verifier(text: str) -> ScramVerifier | None:
    """Parse a verifier in PostgreSQL's format. Return None if `text` is not one, and so is a plain password."""
    match = _VERIFIER.fullmatch(text) if len(text) <= VERIFIER_LENGTH_MAX else None
    if match is None or int(match[1]) < 1:
        return None
    try:
        salt, stored, server = (base64.b64decode(match[group], validate=True) for group in (2, 3, 4))
    except binascii.Error:
        return None
    if len(stored) != 32 or len(server) != 32:
        return None
    return ScramVerifier(int(match[1]), salt, stored, server)


def parse_verifiers(stored: str | None) -> list[ScramVerifier]:
    """Parse a role's stored password. While `boreal serve` replaces one, it has several verifiers with one salt."""
    return list(filter(None, map(parse_verifier, (stored or "").split())))


def make_verifier(password: str, iterations: int = DEFAULT_ITERATIONS, salt: bytes | None = None) -> ScramVerifier:
    """Build the verifier for a password, with a random salt by default. Takes a few milliseconds."""
    salt = secrets.token_bytes(SALT_BYTES) if salt is None else salt
    stored, server = _keys(password, salt, iterations)
    return ScramVerifier(iterations, salt, stored, server)


def password_matches(verifier: ScramVerifier, password: str) -> bool:
    """Check whether the verifier was derived from `password`."""
    stored, _ = _keys(password, verifier.salt, verifier.iterations)
    return hmac.compare_digest(stored, verifier.stored_key)


def password_proves(user: str, stored: str | None, password: str) -> bool:
    """Check a cleartext password against a role's stored verifier. Takes a few milliseconds.

    The check takes equally long without a verifier, so that timing does not reveal which roles exist.
    """
    known = parse_verifier(stored) if stored is not None else None
    matches = password_matches(known or _mock_verifier(user), password)
    return matches and known is not None


def _keys(password: str, salt: bytes, iterations: int) -> tuple[bytes, bytes]:
    salted = hashlib.pbkdf2_hmac("sha256", normalized_password(password).encode(), salt, iterations)
    client = hmac.digest(salted, b"Client Key", "sha256")
    return hashlib.sha256(client).digest(), hmac.digest(salted, b"Server Key", "sha256")


def normalized_password(password: str) -> str:
    """Apply SASLprep (RFC 4013). As in PostgreSQL, a password that SASLprep prohibits is used unchanged.

    So is a very long one, as in PostgreSQL 13, because normalization takes quadratic time.
    """
    if len(password) > _NORMALIZED_LENGTH_MAX or (password.isascii() and password.isprintable()):
        return password
    try:
        prepared: str = saslprep(password)
    except ScramException:
        return password
    return prepared or password


def require_normalizable(password: str) -> None:
    """Raise 0A000 for a password that clients may normalize but `normalized_password` does not."""
    if (
        len(password) > _NORMALIZED_LENGTH_MAX
        and not password.isascii()
        and (
            len(password) > PASSWORD_MESSAGE_BYTES_MAX
            or any(stringprep.in_table_b1(each) or stringprep.in_table_c12(each) for each in set(password))
            or not unicodedata.is_normalized("NFKC", password)
        )
    ):
        what = f"a password of more than {_NORMALIZED_LENGTH_MAX} characters that needs SASLprep"
        raise unsupported(what, hint="Specify a shorter password or its SCRAM-SHA-256 verifier.")


def _mock_verifier(user: str) -> ScramVerifier:
    salt = hmac.digest(_MOCK_SECRET, user.encode(), "sha256")[:SALT_BYTES]
    return ScramVerifier(DEFAULT_ITERATIONS, salt, bytes(32), bytes(32))


# --- the exchange -------------------------------------------------------------------------------------------------


def password_failure(user: str) -> SqlError:
    """Return the FATAL 28P01 error, whose message is the same for every cause of failure."""
    return SqlError("28P01", f'password authentication failed for user "{user}"', severity="FATAL")


def _malformed(detail: str) -> SqlError:
    return SqlError("08P01", "malformed SCRAM message", detail=detail, severity="FATAL")


def _attribute(text: str, name: str) -> str:
    if not text.startswith(name + "="):
        found = text[:1]
        raise _malformed(f'Expected attribute "{name}" but found "{found}".')
    return text[2:]


class ScramExchange:
    """The server side of one SCRAM exchange: call `first`, then `final`.

    Args:
        user: The role name from the startup packet.
        verifier: The role's verifier, or None for a mock exchange that fails at the last step.
        mechanism: The SASL mechanism that the client selected.
        end_point: The channel binding data, or None if SCRAM-SHA-256-PLUS was not offered.
        others: Further verifiers with the same salt. After `final`, `verifier` is the one that the client has proven.
    """

    def __init__(
        self, user: str, verifier: ScramVerifier | None, mechanism: str, end_point: bytes | None, *others: ScramVerifier
    ) -> None:
        offered = (SCRAM,) if end_point is None else (SCRAM_PLUS, SCRAM)
        if mechanism not in offered:
            raise protocol_violation("client selected an invalid SASL authentication mechanism", severity="FATAL")
        self.user = user
        self.plus = mechanism == SCRAM_PLUS
        self.end_point = end_point
        self.known = verifier is not None
        self.verifier = verifier or _mock_verifier(user)
        self._others = others
        self._gs2_header = ""
        self._nonce = ""
        self._client_first_bare = ""
        self._server_first = ""

    def first(self, data: bytes) -> bytes:
        """Process the client-first-message and return the server-first-message."""
        text = _text(data)
        flag, _, rest = text.partition(",")
        self._check_binding_flag(flag)
        authorization, comma, bare = rest.partition(",")
        if not comma:
            raise _malformed("The message is too short.")
        if authorization:
            raise SqlError("0A000", "client uses authorization identity, but it is not supported", severity="FATAL")
        if bare.startswith("m="):
            raise SqlError("0A000", "client requires an unsupported SCRAM extension", severity="FATAL")
        attributes = bare.split(",")
        _attribute(attributes[0], "n")
        client_nonce = _attribute(attributes[1] if len(attributes) > 1 else "", "r")
        if not client_nonce or not all("!" <= character <= "~" for character in client_nonce):
            raise SqlError("08P01", "non-printable characters in SCRAM nonce", severity="FATAL")
        self._gs2_header = f"{flag},{authorization},"
        self._client_first_bare = bare
        self._nonce = client_nonce + base64.b64encode(secrets.token_bytes(18)).decode()
        salt = base64.b64encode(self.verifier.salt).decode()
        self._server_first = f"r={self._nonce},s={salt},i={self.verifier.iterations}"
        return self._server_first.encode()

    def _check_binding_flag(self, flag: str) -> None:
        if flag in ("n", "y"):
            if self.plus:
                raise _malformed(
                    "The client selected SCRAM-SHA-256-PLUS, but the SCRAM message does not include channel binding "
                    "data."
                )
            if flag == "y" and self.end_point is not None:
                raise SqlError(
                    "28000",
                    "SCRAM channel binding negotiation error",
                    detail="The client supports SCRAM channel binding but thinks the server does not.  "
                    "However, this server does support channel binding.",
                    severity="FATAL",
                )
        elif flag.startswith("p="):
            if not self.plus:
                raise _malformed(
                    "The client selected SCRAM-SHA-256 without channel binding, "
                    "but the SCRAM message includes channel binding data."
                )
            if flag != "p=tls-server-end-point":
                raise protocol_violation(f'unsupported SCRAM channel-binding type "{flag[2:]}"', severity="FATAL")
        else:
            raise _malformed(f'Unexpected channel-binding flag "{flag[:1]}".')

    def final(self, data: bytes) -> bytes:
        """Verify the client-final-message and return the server-final-message.

        Raises:
            SqlError: Always FATAL; 28P01 if the proof is wrong or the user is unknown.
        """
        text = _text(data)
        without_proof, comma, proof_text = text.rpartition(",p=")
        if not comma:
            raise _malformed("Proof is missing in client-final-message.")
        attributes = without_proof.split(",")
        binding = _attribute(attributes[0], "c")
        nonce = _attribute(attributes[1] if len(attributes) > 1 else "", "r")

        # The client repeats its first header, and with SCRAM-PLUS adds the hash of the certificate that it saw. Either
        # differs if an attacker in between has removed channel binding or presented another certificate.
        expected = self._gs2_header.encode() + ((self.end_point or b"") if self.plus else b"")
        if not hmac.compare_digest(binding.encode(), base64.b64encode(expected)):
            if self.plus:
                raise SqlError("28000", "SCRAM channel binding check failed", severity="FATAL")
            raise protocol_violation(
                "unexpected SCRAM channel-binding attribute in client-final-message", severity="FATAL"
            )

        # The nonce ties the proof to this exchange, so that a recorded one cannot be replayed.
        if not hmac.compare_digest(nonce.encode(), self._nonce.encode()):
            raise SqlError("08P01", "invalid SCRAM response", detail="Nonce does not match.", severity="FATAL")
        try:
            proof = base64.b64decode(proof_text, validate=True)
        except binascii.Error, ValueError:
            raise _malformed("Malformed proof in client-final-message.") from None
        if len(proof) != 32:
            raise _malformed("Malformed proof in client-final-message.")

        # The proof is ClientKey XOR ClientSignature, and the stored key is the hash of ClientKey (RFC 5802, section 3).
        # An unknown user goes through the same steps with a mock verifier, so that timing does not reveal which exist.
        authenticated = ",".join((self._client_first_bare, self._server_first, without_proof)).encode()
        for verifier in (self.verifier, *self._others):
            signature = hmac.digest(verifier.stored_key, authenticated, "sha256")
            client_key = bytes(a ^ b for a, b in zip(proof, signature, strict=True))
            if hmac.compare_digest(hashlib.sha256(client_key).digest(), verifier.stored_key) and self.known:
                self.verifier = verifier
                return b"v=" + base64.b64encode(hmac.digest(verifier.server_key, authenticated, "sha256"))
        raise password_failure(self.user)


def _text(data: bytes) -> str:
    if len(data) > SASL_MESSAGE_BYTES_MAX or b"\0" in data:
        raise _malformed("The message is too long or contains a zero byte.")
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise _malformed("The message is not UTF-8.") from None
