"""Signed login tokens: the holder of a private key can authorize logins as a role for a limited time.

    boreal auth token --role app --expires 15m ──▶ eyJhbGci… ──as password, inside TLS──▶ node with the public key

A token is a JSON Web Token (RFC 7519) with an Ed25519 signature (RFC 8037), so other programs can create and read
tokens. `sub` is the role, `aud` is the cluster, and `iat` and `exp` delimit the validity period. Nodes store only
public keys, in one file, and accept a signature from any of them, so keys can be rotated one at a time. Tokens
themselves are not stored. They are revoked per role (`boreal.tokens_valid_from`) or by removing their key.

A node's clock may differ from the signer's by up to `CLOCK_SECONDS_MAX`.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

ALGORITHM = "EdDSA"
CLOCK_SECONDS_MAX = 30
LIFE_SECONDS_MAX = 7 * 24 * 3600
KEYS_MAX = 16
TOKEN_BYTES_MAX = 4096
_END = b"-----END PUBLIC KEY-----"


class InvalidToken(Exception):
    """A token was rejected.

    Attributes:
        is_genuine: Whether the signature is valid, in which case the reason may be shown to the client.
    """

    def __init__(self, reason: str, *, is_genuine: bool = False) -> None:
        super().__init__(reason)
        self.is_genuine = is_genuine


class Token(NamedTuple):
    """The contents of a valid token.

    Attributes:
        issued_at: Seconds since the Unix epoch.
        key: The public key that verified the signature.
    """

    role: str
    issued_at: float
    key: Ed25519PublicKey


def sign(key: Ed25519PrivateKey, role: str, cluster: str, seconds: float) -> str:
    """Create a token for `role` on `cluster` that is valid for `seconds` from now."""
    now = int(time.time())
    claims = {"sub": role, "aud": cluster, "iat": now, "exp": now + int(seconds)}
    return jwt.encode(claims, jwt.Key.load(key, ALGORITHM))


def load_public_keys(file: Path) -> list[Ed25519PublicKey]:
    """Load all Ed25519 public keys from a PEM file.

    Raises:
        OSError, ValueError: The file cannot be read, or does not consist of 1 to `KEYS_MAX` such keys.
    """
    parts = file.read_bytes().split(_END)
    if parts.pop().strip() or not 0 < len(parts) <= KEYS_MAX:
        raise ValueError(f"{file}: not a PEM file of 1 to {KEYS_MAX} public keys")
    keys = [serialization.load_pem_public_key(part.lstrip() + _END) for part in parts]
    found = [key for key in keys if isinstance(key, Ed25519PublicKey)]
    if len(found) < len(keys):
        raise ValueError(f"{file}: one of the keys is not an Ed25519 key (see `boreal auth cert token-key`)")
    return found


def verify(text: str, keys: Sequence[Ed25519PublicKey], cluster: str) -> Token:
    """Verify a token and return its contents.

    Raises:
        InvalidToken: The token is malformed, not signed by any of `keys`, for another cluster, or not currently valid.
    """
    if len(text) > TOKEN_BYTES_MAX:
        raise InvalidToken("it is too long")
    for key in keys:
        try:
            bound = jwt.Key.load(key, ALGORITHM)
            claims = jwt.decode(text, bound, options={"verify_exp": False, "verify_iat": False, "verify_aud": False})
        except jwt.InvalidSignatureError:
            continue
        except jwt.InvalidTokenError as error:
            raise InvalidToken(f"it is malformed: {error}") from error
        return _check_claims(claims, cluster, key)
    raise InvalidToken("it is not signed by any key that this node trusts")


def _check_claims(claims: dict[str, object], cluster: str, key: Ed25519PublicKey) -> Token:
    role, audience, issued_at, expires_at = (claims.get(name) for name in ("sub", "aud", "iat", "exp"))
    if not isinstance(role, str) or not isinstance(issued_at, int | float) or not isinstance(expires_at, int | float):
        raise InvalidToken("it lacks sub, iat or exp", is_genuine=True)
    if audience != cluster:
        raise InvalidToken(f'it is for the cluster "{audience}", not for "{cluster}"', is_genuine=True)
    if not 0 < expires_at - issued_at <= LIFE_SECONDS_MAX:  # also rejects NaN
        raise InvalidToken(
            f"its lifetime is not positive or is longer than {LIFE_SECONDS_MAX // 86400} days", is_genuine=True
        )
    now = time.time()
    if issued_at > now + CLOCK_SECONDS_MAX:
        raise InvalidToken(f"it was issued {issued_at - now:.0f} s in the future; check the clocks", is_genuine=True)
    if expires_at <= now - CLOCK_SECONDS_MAX:
        raise InvalidToken(f"it expired {now - expires_at:.0f} s ago", is_genuine=True)
    return Token(role, issued_at, key)
