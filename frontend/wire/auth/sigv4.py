"""AWS Signature Version 4 for the service `dsql`: login tokens and signed API requests.

A login token is a presigned URL without its scheme. It names a key and an action, but no database role:

    HOST/?Action=DbConnectAdmin&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=KEY%2FDAY%2FREGION%2Fdsql%2Faws4_request
         &X-Amz-Date=…&X-Amz-Expires=900&X-Amz-SignedHeaders=host[&X-Amz-Security-Token=…]&X-Amz-Signature=…

This module establishes who signed; `policies.py` decides what that key may do. A session token is covered by the
signature and has no other meaning, because the ID of a temporary key says all about it. botocore can sign but not
verify, and takes longer to import than a node takes to start.

Source: "Create a signed AWS API request" in the AWS Identity and Access Management User Guide.
"""

from __future__ import annotations

import hashlib
import hmac
import time
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

from frontend.wire.auth.access_keys import AccessKey, AccessKeys

ALGORITHM = "AWS4-HMAC-SHA256"
CLOCK_SECONDS_MAX = 300
"""How far a signer's clock may be ahead, and how old an API request may be."""
LIFE_SECONDS_MAX = 7 * 24 * 3600
PARAMETERS_MAX = 256

Pairs = Iterable[tuple[str, str]]


class InvalidSignature(Exception):
    """A token or request was rejected. The message follows AWS's and may be shown to the caller.

    Attributes:
        code: AWS's name for the error, for the header `x-amzn-ErrorType`.
    """

    def __init__(self, message: str, code: str = "InvalidSignatureException") -> None:
        super().__init__(message)
        self.code = code


class NotSigned(InvalidSignature):
    """The token or request does not have the form of a signed one."""

    def __init__(self) -> None:
        super().__init__("Missing Authentication Token", "MissingAuthenticationTokenException")


class SignedToken(NamedTuple):
    """The contents of a valid login token.

    Attributes:
        host: The host that the token was signed for, in lower case and without a port.
        action: `DbConnect` or `DbConnectAdmin` in a well-formed token.
        issued_at: Seconds since the Unix epoch.
    """

    key: AccessKey
    host: str
    action: str
    issued_at: float


class SignedRequest(NamedTuple):
    """What the signature of an API request covers, in the form in which it covers it.

    Attributes:
        query: The decoded parameters, sorted, because their order on the wire is not signed.
        headers: The signed ones, by name in lower case. Commas join the values of a repeated header.
    """

    key: AccessKey
    query: list[tuple[str, str]]
    headers: Mapping[str, str]


class _Request(NamedTuple):
    """The parts of a request that a signature covers. `path` is percent-encoded as sent, and `query` is decoded."""

    method: str
    path: str
    query: Pairs
    headers: Mapping[str, str]
    body: bytes = b""

    def signature(self, secret: str, date: str, region: str, service: str = "dsql") -> str:
        headers = "".join(f"{name}:{_trim(value)}\n" for name, value in self.headers.items())
        lines = (self.method, quote(self.path), _encode(self.query), headers, ";".join(self.headers), _hash(self.body))
        scope = _scope(date, region, service)
        key = f"AWS4{secret}".encode()
        for part in (*scope.split("/"), "\n".join((ALGORITHM, date, scope, _hash("\n".join(lines).encode())))):
            key = hmac.digest(key, part.encode(), "sha256")
        return key.hex()


def create_token(key_id: str, secret: str, region: str, host: str, action: str, seconds: int = 900) -> str:
    """Create a login token for `action` (`DbConnect` or `DbConnectAdmin`) that is valid for `seconds` from now."""
    date = _date(time.time())
    query = {
        "Action": action,
        "X-Amz-Algorithm": ALGORITHM,
        "X-Amz-Credential": f"{key_id}/{_scope(date, region)}",
        "X-Amz-Date": date,
        "X-Amz-Expires": str(seconds),
        "X-Amz-SignedHeaders": "host",
    }
    signature = _Request("GET", "/", query.items(), {"host": host.lower()}).signature(secret, date, region)
    return f"{host}/?{_encode(query.items())}&X-Amz-Signature={signature}"


def sign_request(
    key_id: str,
    secret: str,
    region: str,
    method: str,
    url: str,
    body: bytes = b"",
    service: str = "dsql",
    others: Pairs = (),
) -> dict[str, str]:
    """Return the headers (Host, X-Amz-Date and Authorization) that authenticate a request to a percent-encoded URL.

    Args:
        others: Further headers that the signature covers, with names in lower case.
    """
    date, parts = _date(time.time()), urlsplit(url)
    signed = dict(sorted([("host", parts.netloc), ("x-amz-date", date), *others]))
    request = _Request(method, parts.path or "/", _decode(parts.query), signed, body)
    authorization = (
        f"{ALGORITHM} Credential={key_id}/{_scope(date, region, service)}, SignedHeaders={';'.join(signed)}, "
        f"Signature={request.signature(secret, date, region, service)}"
    )
    return {"Host": parts.netloc, "X-Amz-Date": date, "Authorization": authorization}


def verify_token(token: str, keys: AccessKeys, region: str) -> SignedToken:
    """Verify a login token's signature, region and validity period. The caller must check its host and action.

    Raises:
        InvalidSignature: The token is malformed, not signed by an active key for `region`, or not currently valid.
        AccessKeyError: The keys cannot be read.
    """
    host, _, query = token.partition("/?")
    try:
        pairs = _decode(query)
        given = dict(pairs)
        if len(given) != len(pairs) or (given["X-Amz-Algorithm"], given["X-Amz-SignedHeaders"]) != (ALGORITHM, "host"):
            raise NotSigned
        signature, action, seconds = given.pop("X-Amz-Signature"), given["Action"], int(given["X-Amz-Expires"])
        if seconds > LIFE_SECONDS_MAX:
            raise InvalidSignature(
                "X-Amz-Expires must be less than a week (in seconds); that is, the given X-Amz-Expires must be less "
                f"than {LIFE_SECONDS_MAX} seconds"
            )
        request = _Request("GET", "/", given.items(), {"host": host.lower()})
        key, issued_at = _verify(request, given["X-Amz-Credential"], given["X-Amz-Date"], signature, keys, region)
    except KeyError, ValueError:
        raise NotSigned from None
    _require_current(issued_at, seconds)
    return SignedToken(key, host.lower().partition(":")[0], action, issued_at)


def verify_request(
    method: str,
    raw_path: str,
    headers: Mapping[str, str],
    body: bytes,
    keys: AccessKeys,
    region: str,
    service: str = "dsql",
) -> SignedRequest:
    """Verify the signature of an API request. Callers may act only on the result, the method, the path and the body.

    Args:
        raw_path: The path and query, percent-encoded as they were sent.
        headers: Its `items` must yield every value of a repeated header.

    Raises:
        InvalidSignature: The request is not signed by an active key for `region`, is not recent, or has an `x-amz-`
            header that is not signed.
        AccessKeyError: The keys cannot be read.
    """
    values: dict[str, list[str]] = {}
    for name, value in headers.items():
        values.setdefault(name.lower(), []).append(_trim(value))
    present = {name: ",".join(each) for name, each in values.items()}

    path, _, query = raw_path.partition("?")
    try:
        algorithm, _, fields = present["authorization"].partition(" ")
        given = dict(field.strip().split("=", 1) for field in fields.split(","))
        signed = {name: present[name] for name in given["SignedHeaders"].split(";")}
        if algorithm != ALGORITHM or "host" not in signed:
            raise NotSigned
        if unsigned := [name for name in present if name.startswith("x-amz-") and name not in signed]:
            raise InvalidSignature(f"There were headers present in the request which were not signed: {unsigned[0]}")
        parameters = sorted(_decode(query))
        request = _Request(method, path, parameters, signed, body)
        key, issued_at = _verify(
            request, given["Credential"], present["x-amz-date"], given["Signature"], keys, region, service
        )
    except KeyError, ValueError:
        raise NotSigned from None
    _require_current(issued_at, CLOCK_SECONDS_MAX)
    return SignedRequest(key, parameters, signed)


def _verify(
    request: _Request, credential: str, date: str, signature: str, keys: AccessKeys, region: str, service: str = "dsql"
) -> tuple[AccessKey, float]:
    """Return the signing key and the time of signing. Raise ValueError if the request is malformed."""
    issued_at = datetime.strptime(date, "%Y%m%dT%H%M%S%z").timestamp()
    key_id, _, scope = credential.partition("/")
    if scope != _scope(date, region, service):
        raise InvalidSignature(f"Credential should be scoped to a valid region, such as {region}, and to '{service}'.")
    key = keys.find(key_id)
    if key is not None and key.session is not None and not key.can_sign:
        raise InvalidSignature("The security token included in the request is expired", "ExpiredTokenException")
    if key is None or not key.can_sign:
        raise InvalidSignature("The security token included in the request is invalid.", "UnrecognizedClientException")
    if not hmac.compare_digest(request.signature(key.secret, date, region, service).encode(), signature.encode()):
        raise InvalidSignature(
            "The request signature we calculated does not match the signature you provided. Check your secret access "
            "key and signing method."
        )
    return key, issued_at


def _require_current(issued_at: float, seconds: int) -> None:
    now = time.time()
    if issued_at > now + CLOCK_SECONDS_MAX:
        raise InvalidSignature(f"Signature not yet current: {_date(issued_at)} is still later than {_date(now)}")
    if seconds < now - issued_at:
        raise InvalidSignature(f"Signature expired: {_date(issued_at)} is now earlier than {_date(now)} - {seconds} s")


def _decode(query: str) -> list[tuple[str, str]]:
    """Split a query into names and values. Unlike in a form, a plus sign stands for itself."""
    fields = query.split("&")
    if len(fields) > PARAMETERS_MAX:
        raise ValueError(f"a query may have at most {PARAMETERS_MAX} parameters")
    return [(unquote(name), unquote(value)) for name, _, value in (each.partition("=") for each in fields if each)]


def _trim(header_value: str) -> str:
    return " ".join(header_value.split())


def _encode(query: Pairs) -> str:
    return "&".join(map("=".join, sorted((quote(name, safe=""), quote(value, safe="")) for name, value in query)))


def _scope(date: str, region: str, service: str = "dsql") -> str:
    return f"{date[:8]}/{region}/{service}/aws4_request"


def _date(seconds: float) -> str:
    return time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(seconds))


def _hash(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()
