"""Signed tokens in place of passwords: whoever has the private key says which role may come in, for how long.

    boreal token --role app --expires 15m ──▶ eyJhbGciOiJFZERTQSIs…  ──as password, inside TLS──▶ a node that has the public key

A token is a JSON Web Token (RFC 7519) with an Ed25519 signature (RFC 8037), so that other programs can make and read them: `sub` is the role, `aud` the
cluster, `iat` and `exp` say from when to when. Nodes keep public keys only, in one file, and any of them counts: so keys change one at a time. Nothing
is stored of a token. It is revoked by its role (`boreal.tokens_valid_from`) or by its key.

A node's clock may be `CLOCK_SECONDS_MAX` off the signer's.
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
    """Nobody comes in with it.

    Attributes:
        is_genuine: the signature is right, so that its owner may hear what is wrong.
    """

    def __init__(self, reason: str, *, is_genuine: bool = False) -> None:
        super().__init__(reason)
        self.is_genuine = is_genuine


class Token(NamedTuple):
    """What a valid one says. `issued_at`: seconds since the Unix epoch. `key`: the one that verified it."""

    role: str
    issued_at: float
    key: Ed25519PublicKey


def sign(key: Ed25519PrivateKey, role: str, cluster: str, seconds: float) -> str:
    """A token that is valid from now on."""
    now = int(time.time())
    return jwt.encode({"sub": role, "aud": cluster, "iat": now, "exp": now + int(seconds)}, key, ALGORITHM)


def load_public_keys(file: Path) -> list[Ed25519PublicKey]:
    """All keys of a PEM file.

    Raises:
        OSError, ValueError: it cannot be read, or has something else in it.
    """
    parts = file.read_bytes().split(_END)
    if parts.pop().strip() or not 0 < len(parts) <= KEYS_MAX:
        raise ValueError(f"{file}: not a PEM file of 1 to {KEYS_MAX} public keys")
    keys = [serialization.load_pem_public_key(part.lstrip() + _END) for part in parts]
    found = [key for key in keys if isinstance(key, Ed25519PublicKey)]
    if len(found) < len(keys):
        raise ValueError(f"{file}: a key is not of the kind Ed25519 (see `boreal cert token-key`)")
    return found


def verify(text: str, keys: Sequence[Ed25519PublicKey], cluster: str) -> Token:
    """What a token says, if one of the keys has signed it, and it is for this cluster and this time.

    Raises:
        InvalidToken: it is not.
    """
    if len(text) > TOKEN_BYTES_MAX:
        raise InvalidToken("it is too long")
    for key in keys:
        try:
            claims = jwt.decode(
                text, key, [ALGORITHM], options={"verify_exp": False, "verify_iat": False, "verify_aud": False}
            )
        except jwt.InvalidSignatureError:
            continue
        except jwt.InvalidTokenError as error:
            raise InvalidToken(f"it is no token: {error}") from error
        return _judge(claims, cluster, key)
    raise InvalidToken("no key of this node has signed it")


def _judge(claims: dict[str, object], cluster: str, key: Ed25519PublicKey) -> Token:
    role, audience, issued_at, expires_at = (claims.get(name) for name in ("sub", "aud", "iat", "exp"))
    if not isinstance(role, str) or not isinstance(issued_at, int | float) or not isinstance(expires_at, int | float):
        raise InvalidToken("it lacks sub, iat or exp", is_genuine=True)
    if audience != cluster:
        raise InvalidToken(f'it is for the cluster "{audience}", not for "{cluster}"', is_genuine=True)
    if not 0 < expires_at - issued_at <= LIFE_SECONDS_MAX:  # NaN is neither
        raise InvalidToken(f"it is valid for longer than {LIFE_SECONDS_MAX // 86400} days, or never", is_genuine=True)
    now = time.time()
    if issued_at > now + CLOCK_SECONDS_MAX:
        raise InvalidToken(f"it is valid in {issued_at - now:.0f} s only: is a clock wrong?", is_genuine=True)
    if expires_at <= now - CLOCK_SECONDS_MAX:
        raise InvalidToken(f"it expired {now - expires_at:.0f} s ago", is_genuine=True)
    return Token(role, issued_at, key)
