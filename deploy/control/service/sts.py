"""STS: a workload exchanges a token of an OpenID Connect issuer for temporary credentials of a role.

A role is an access key with a `Trust`, and its credentials are derived from that key (`AccessKey.new_session`). The
exchange therefore stores nothing and needs no quorum. Only issuers that the operator has named are ever contacted.
"""

from __future__ import annotations

import asyncio
import logging
import math
from typing import Annotated, Any

import aiohttp
import jwt
import msgspec
from msgspec import Meta

from deploy.control import machine
from deploy.control.service.api import AwsService
from deploy.control.service.model import ApiError, Arn
from deploy.control.service.operations import Caller, Response
from deploy.control.service.protocols import PascalShape, posted
from frontend.wire.auth.access_keys import ISSUER_PATTERN, AccessKey, AccessKeys, matches

logger = logging.getLogger(__name__)

ALGORITHMS = [f"{family}{bits}" for family in ("RS", "ES") for bits in (256, 384, 512)]
CLOCK_SECONDS_MAX = 30
KEYS_SECONDS_MAX = 300.0
"""For this long, a signing key that its issuer has withdrawn may still be accepted."""
FETCH_INTERVAL_SECONDS = 5.0
FETCH_SECONDS_MAX = 10.0
DOCUMENT_BYTES_MAX = 256 << 10
WAITERS_MAX = 64


class AssumeRoleWithWebIdentity(PascalShape, frozen=True):
    role_arn: Arn
    role_session_name: Annotated[str, Meta(pattern=r"^[A-Za-z0-9_+=,.@-]{2,64}\Z")]
    web_identity_token: Annotated[str, Meta(min_length=4, max_length=20_000)]
    duration_seconds: Annotated[int, Meta(ge=900, le=3600)] = 3600


class GetCallerIdentity(PascalShape, frozen=True):
    pass


class _Claims(msgspec.Struct):
    iss: str
    sub: str
    aud: str | list[str]
    exp: float


class _Discovery(msgspec.Struct):
    issuer: str
    jwks_uri: Annotated[str, Meta(pattern=rf"^{ISSUER_PATTERN}\Z")]


class _KeySet(msgspec.Struct):
    keys: list[dict[str, Any]]


class Sts:
    """The operations, as `service`."""

    def __init__(self, keys: AccessKeys) -> None:
        self._keys = keys
        self._issuers: dict[str, _Issuer] = {}
        operations = posted(AssumeRoleWithWebIdentity, GetCallerIdentity)
        self.service = AwsService("sts", operations, _call, "query", {"AssumeRoleWithWebIdentity": self._assume})

    async def _assume(self, request: AssumeRoleWithWebIdentity) -> AccessKey:
        token = request.web_identity_token.strip()  # the SDKs send the line break at the end of the file
        try:
            claims = _claims(token)
            # The signature comes first, so that a forged token learns nothing about the roles.
            if not any(key.trust.issuer == claims.iss for key in self._keys.all() if key.trust and not key.revoked_at):
                raise jwt.InvalidIssuerError("no role trusts its issuer")
            issuer = self._issuers.setdefault(claims.iss, _Issuer(claims.iss))
            signer = await issuer.key(jwt.get_unverified_header(token).get("kid"))
            jwt.decode(token, signer, ALGORITHMS, {"verify_aud": False}, leeway=CLOCK_SECONDS_MAX)
        except jwt.ExpiredSignatureError:
            raise ApiError("ExpiredTokenException", "the web identity token has expired") from None
        except (jwt.PyJWTError, ValueError, RecursionError) as error:
            raise ApiError("InvalidIdentityToken", f"the web identity token is invalid: {error}") from None
        for key in reversed(self._keys.all()):
            if (
                (key.principal, key.revoked_at) == (request.role_arn, None)
                and key.trust is not None
                and key.trust.issuer == claims.iss
                and key.trust.audience in ([claims.aud] if isinstance(claims.aud, str) else claims.aud)
                and any(matches(claims.sub, pattern) for pattern in key.trust.subjects)
            ):
                return key.new_session(request.role_session_name, request.duration_seconds)
        raise ApiError(
            "AccessDeniedException",
            f"Not authorized to perform sts:AssumeRoleWithWebIdentity: {request.role_arn} does not exist, or does not "
            f"trust the subject {claims.sub} of {claims.iss} with the audience {claims.aud}",
        )


def _claims(token: str) -> _Claims:
    return msgspec.convert(jwt.decode(token.strip(), options={"verify_signature": False}), _Claims)


async def _call(request: AssumeRoleWithWebIdentity | GetCallerIdentity, caller: Caller) -> Response:
    key = caller.key
    arn, user_id = key.principal, key.id
    if key.session is not None:
        arn = f"arn:aws:sts::{key.account}:assumed-role/{key.principal.rpartition('/')[2]}/{key.session.name}"
        user_id = f"{key.session.role_key_id}:{key.session.name}"
    if isinstance(request, GetCallerIdentity):
        return {"Account": key.account, "Arn": arn, "UserId": user_id}
    assert key.session is not None
    assert key.trust is not None
    return {
        "Credentials": {
            "AccessKeyId": key.id,
            "SecretAccessKey": key.secret,
            "SessionToken": machine.secret_hex(16),  # the SDKs require one
            "Expiration": float(key.session.expires_at),
        },
        "AssumedRoleUser": {"Arn": arn, "AssumedRoleId": user_id},
        "SubjectFromWebIdentityToken": _claims(request.web_identity_token).sub,
        "Provider": key.trust.issuer,
        "Audience": key.trust.audience,
    }


class _Issuer:
    """An issuer's signing keys. Anyone can send a token with an unknown key, so they are fetched at a limited rate."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._keys: dict[str | None, jwt.PyJWK] = {}
        self._fetched_at = self._tried_at = -math.inf
        self._fetching, self._waiters = asyncio.Lock(), asyncio.Semaphore(WAITERS_MAX)

    async def key(self, key_id: str | None) -> jwt.PyJWK:
        if key_id not in self._keys or machine.monotonic() > self._fetched_at + KEYS_SECONDS_MAX:
            if self._waiters.locked():
                raise ApiError("ThrottlingException", f"{WAITERS_MAX} calls are waiting for {self._url}: try again")
            async with self._waiters, self._fetching:
                if machine.monotonic() > self._tried_at + FETCH_INTERVAL_SECONDS:
                    await self._fetch()
            if self._fetched_at < self._tried_at:
                raise ApiError("IDPCommunicationError", f"could not get the keys of {self._url}: see the service's log")
        if key_id not in self._keys:
            raise jwt.InvalidKeyError("its issuer has no such signing key")
        return self._keys[key_id]

    async def _fetch(self) -> None:
        try:
            async with asyncio.timeout(FETCH_SECONDS_MAX), aiohttp.ClientSession(trust_env=True) as client:
                document = await _get(client, f"{self._url.rstrip('/')}/.well-known/openid-configuration")
                if (found := msgspec.json.decode(document, type=_Discovery)).issuer != self._url:
                    raise ValueError(f"it calls itself {found.issuer}")
                keys = jwt.PyJWKSet(msgspec.json.decode(await _get(client, found.jwks_uri), type=_KeySet).keys).keys
        except (aiohttp.ClientError, jwt.PyJWTError, OSError, ValueError) as error:
            logger.warning("could not get the signing keys of %s: %r", self._url, error)
            self._tried_at = machine.monotonic()
        else:
            self._keys = {key.key_id: key for key in keys if key.public_key_use in (None, "sig")}
            self._fetched_at = self._tried_at = machine.monotonic()


async def _get(client: aiohttp.ClientSession, url: str) -> bytes:
    document = b""
    async with client.get(url, allow_redirects=False, raise_for_status=True) as response:
        async for chunk in response.content.iter_any():
            if len(document := document + chunk) > DOCUMENT_BYTES_MAX:
                raise ValueError(f"{url} is larger than {DOCUMENT_BYTES_MAX} bytes")
    return document
