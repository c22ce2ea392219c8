"""Wraps and unwraps secrets with a key that the customer manages, through that service's own client.

    arn:aws:kms:REGION:ACCOUNT:key/ID     AWS KMS, through boto3
    vault:MOUNT/NAME                      the transit engine of Vault or OpenBao, through hvac
    file:/PATH                            32 random bytes, for AES key wrap (RFC 5649)

Addresses and credentials come only from the clients' environment variables, so a URI that was read from a backup cannot
send them elsewhere.
"""

from __future__ import annotations

import base64
import functools
import importlib
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from deploy.server import confinement, host_faults
from journal.errors import EXTRAS_HINT, BorealError

FORMS = "arn:aws:kms:REGION:ACCOUNT:key/ID, vault:MOUNT/NAME or file:/PATH"
TIMEOUT_SECONDS = 5
_AWS_REFUSALS = (
    *("AccessDeniedException", "DisabledException", "IncorrectKeyException", "InvalidCiphertextException"),
    *("InvalidKeyUsageException", "KMSInvalidStateException", "NotFoundException"),
)
_SERVICE_HINT = "Enable the key, and check this process's credentials for the KMS and its address."
_FILE_HINT = (
    "Check the file's path, and that this user can read it. Existing data needs the very file that it was encrypted "
    "with. Only for new data, make a key with `head -c 32 /dev/urandom > FILE`."
)


class EncryptionError(BorealError):
    """Encryption at rest cannot be set up or used."""

    sqlstate = "F0000"

    def __init__(self, message: str, next_step: str) -> None:
        super().__init__(message)
        self.next_step = next_step


class KeyInaccessible(EncryptionError):
    """The KMS key cannot be used. Unless `is_refusal` is set, the KMS has made no decision, and may yet allow it."""

    def __init__(self, uri: str, reason: object, *, is_refusal: bool) -> None:
        super().__init__(
            f"the KMS key {uri} {'was refused' if is_refusal else 'could not be reached'}: {reason}",
            _FILE_HINT if uri.startswith("file:") else _SERVICE_HINT,
        )
        self.reason = str(reason)
        self.is_refusal = is_refusal


class WrappedKey(msgspec.Struct, frozen=True):
    """A secret that only the KMS key `uri` can reveal."""

    uri: str
    ciphertext: bytes


def _library(name: str, extra: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError as error:
        raise EncryptionError(f"this KMS key needs the package {name}", EXTRAS_HINT) from error


@functools.cache
def _aws_client(region: str) -> Any:
    boto3, settings = _library("boto3", "aws-kms"), _library("botocore.config", "aws-kms")
    limits = {"connect_timeout": TIMEOUT_SECONDS, "read_timeout": TIMEOUT_SECONDS, "retries": {"total_max_attempts": 2}}
    return boto3.Session().client("kms", region_name=region, config=settings.Config(**limits))


def _aws(uri: str, data: bytes, wraps: bool) -> bytes:
    errors = _library("botocore.exceptions", "aws-kms")
    try:
        client, key = _aws_client(uri.split(":")[3]), {"KeyId": uri, "EncryptionContext": {"application": "boreal"}}
        if wraps:
            return bytes(client.encrypt(Plaintext=data, **key)["CiphertextBlob"])
        return bytes(client.decrypt(CiphertextBlob=data, **key)["Plaintext"])
    except errors.ClientError as error:
        raise KeyInaccessible(uri, error, is_refusal=error.response["Error"].get("Code") in _AWS_REFUSALS) from error
    except errors.BotoCoreError as error:
        _aws_client.cache_clear()  # a client that was made without credentials never looks for them again
        raise KeyInaccessible(uri, error, is_refusal=False) from error


def _vault(uri: str, data: bytes, wraps: bool) -> bytes:
    hvac = _library("hvac", "vault")
    mount, _, name = uri.removeprefix("vault:").rpartition("/")
    try:
        transit = hvac.Client(timeout=TIMEOUT_SECONDS).secrets.transit  # a new client reads a renewed token
        if wraps:
            answer = transit.encrypt_data(name, plaintext=base64.b64encode(data).decode(), mount_point=mount)
            return str(answer["data"]["ciphertext"]).encode()
        answer = transit.decrypt_data(name, ciphertext=data.decode(), mount_point=mount)
        return base64.b64decode(answer["data"]["plaintext"])
    except (hvac.exceptions.VaultError, OSError, KeyError, TypeError, ValueError) as error:  # or it is not Vault
        refusals = (hvac.exceptions.Forbidden, hvac.exceptions.InvalidRequest, hvac.exceptions.InvalidPath)
        raise KeyInaccessible(uri, " ".join(str(error).split()), is_refusal=isinstance(error, refusals)) from error


def _file(uri: str, data: bytes, wraps: bool) -> bytes:
    from cryptography.hazmat.primitives import keywrap

    try:
        with Path(uri.removeprefix("file:")).open("rb") as file:
            key = file.read(33)
    except OSError as error:
        is_refusal = isinstance(error, FileNotFoundError | PermissionError)
        raise KeyInaccessible(uri, error.strerror, is_refusal=is_refusal) from error
    if len(key) != 32:
        raise KeyInaccessible(uri, "the file must have 32 bytes, as from `head -c 32 /dev/urandom`", is_refusal=True)
    try:
        return (keywrap.aes_key_wrap_with_padding if wraps else keywrap.aes_key_unwrap_with_padding)(key, data)
    except keywrap.InvalidUnwrap as error:
        raise KeyInaccessible(uri, "the file holds a different key", is_refusal=True) from error


def _brokered(uri: str, data: bytes, wraps: bool) -> bytes:
    try:
        return confinement.call(bytes, "use_kms", uri, data, wraps)
    except OSError as error:
        is_refusal = isinstance(error, confinement.Refusal) and error.kind == PermissionError.__name__
        raise KeyInaccessible(uri, error, is_refusal=is_refusal) from error


class Provider(NamedTuple):
    """A kind of KMS: the pattern of its URIs, and its wrap and unwrap function."""

    pattern: str
    call: Callable[[str, bytes, bool], bytes]


_PROVIDERS = (
    Provider(r"arn:aws[a-z-]*:kms:[a-z0-9]+(-[a-z0-9]+)*:[0-9]{12}:key/[A-Za-z0-9-]+", _aws),
    Provider(r"vault:[\w-]+(/\w[\w.-]*)+", _vault),
    Provider(r"file:/[^\0\n]+", _file),
)


def provider_of(uri: str) -> Provider:
    """Return the provider of a KMS key. Raise EncryptionError if the URI has none of the `FORMS`."""
    for provider in _PROVIDERS:
        if re.fullmatch(provider.pattern, uri):
            return provider._replace(call=_brokered) if confinement.current else provider
    raise EncryptionError(f"{uri!r} is not a KMS key", f"Write {FORMS}.")


def _call(uri: str, data: bytes, *, wraps: bool) -> bytes:
    if host_faults.is_cut(host_faults.KMS):
        raise KeyInaccessible(uri, host_faults.REASON, is_refusal=False)
    return provider_of(uri).call(uri, data, wraps)


def wrap(uri: str, secret: bytes) -> bytes:
    """Return a `WrappedKey` as JSON. Raise EncryptionError unless the KMS both wraps the secret and unwraps it."""
    wrapped = msgspec.json.encode(WrappedKey(uri, _call(uri, secret, wraps=True)))
    if unwrap(wrapped) != secret:  # permission to encrypt alone would lose the data at the next start
        raise KeyInaccessible(uri, "it does not return what it has wrapped", is_refusal=True)
    return wrapped


def decode(wrapped: bytes) -> WrappedKey:
    """Parse the result of `wrap`. Raise EncryptionError if it is damaged."""
    try:
        return msgspec.json.decode(wrapped, type=WrappedKey)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise EncryptionError(f"a wrapped key is damaged: {error}", "Use another copy of the data.") from error


def unwrap(wrapped: bytes) -> bytes:
    """Return the secret in the result of `wrap`. Raise KeyInaccessible, or another EncryptionError."""
    key = decode(wrapped)
    return _call(key.uri, key.ciphertext, wraps=False)
