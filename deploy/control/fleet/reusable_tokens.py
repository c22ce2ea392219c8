"""The tokens with which any number of hosts join, through any host of the fleet.

A token is ADDRESS:PORT,.../PROOF_KEY/SECRET. The state has only the hash of the secret. The proof key follows from the
fleet's key and the token's ID, so every host can show a joining one that it is genuine before the secret is sent, and
the holder of one token cannot pose as the fleet to the holder of another.

A token ends when it is revoked, and with each of the credentials that it was obtained with. The loss of its issuer does
not end it, but a removal without a drain does, as in `origins`.
"""

from __future__ import annotations

import hmac

import msgspec
from msgspec.structs import replace

from deploy.control.fleet.host_keys import fingerprint
from deploy.control.fleet.origins import Origin
from deploy.control.fleet.state import ADMISSIONS, GENERATION_SHIFT, Admission, Changes, State
from deploy.control.service.fleet_keys import key_id
from deploy.control.service.tables import Table
from deploy.server.certificates import derive_secret

PREFIX = "reusable:"
_PROOFS_MAX = 32


class ReusableToken(msgspec.Struct, frozen=True):
    """What a token was obtained with.

    Attributes:
        origin: The host that has requested it. That is empty once the host has been drained.
        access_key: The ID of the operator's key that has requested it through the API, or "".
        fleet_key: The ID of the fleet's key at that time.
        generation: That of the state. A recovered or restored one may be from before a revocation.
        created_at: In Unix seconds.
    """

    origin: Origin
    access_key: str
    fleet_key: str
    generation: int
    created_at: int


REUSABLE_TOKENS = Table("join token", ReusableToken)
"""By the `fingerprint` of the secret. A revocation deletes the record."""


def valid_tokens(state: State) -> dict[str, ReusableToken]:
    """Return the tokens that have not ended in this copy of the state, by the hashes of their secrets."""

    def is_valid(token: ReusableToken) -> bool:
        issuer, key = state.read(ADMISSIONS).get(token.origin.host, Admission()), state.keys.get(token.access_key)
        has_issuer = not issuer.removed_under and fingerprint(issuer.certificate) == token.origin.certificate
        return (
            (has_issuer or not token.origin.host)
            and (not token.access_key or (key is not None and key.revoked_at is None))
            and token.fleet_key == key_id(state.fleet_keys.current)
            and token.generation == state.version >> GENERATION_SHIFT
        )

    return {digest: token for digest, token in state.read(REUSABLE_TOKENS).items() if is_valid(token)}


def release(state: State, host: str) -> Changes:
    """Return the changes that keep the tokens of a host which is leaving in good order."""
    own = {digest: token for digest, token in valid_tokens(state).items() if token.origin.host == host}
    return {(REUSABLE_TOKENS.name, digest): replace(token, origin=Origin("", "")) for digest, token in own.items()}


def proof_key(fleet_key: bytes, token_id: str) -> str:
    """Return the second part of a token."""
    return derive_secret(fleet_key, f"join token {token_id}")[:16].hex()


def proof(key: str, certificate: bytes) -> bytes:
    """Return the proof that a certificate is from the fleet, for the holder of a token with this `proof_key`."""
    return hmac.digest(key.encode(), certificate, "sha256")


def proofs(state: State, token_id: str, certificate: bytes) -> list[bytes]:
    """Return a `proof` under each recent key, so that the holder of a token also believes that it has ended."""
    return [proof(proof_key(key, token_id), certificate) for key in state.fleet_keys.all[-_PROOFS_MAX:]]
