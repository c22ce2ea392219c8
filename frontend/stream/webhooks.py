"""Webhooks: the node pushes the change stream to a URL, so that users do not have to run a consumer program.

A webhook is a replication slot with the plugin `webhook`. Its row stores the destination, the delivery options and the
receiver's progress. Like any slot, it retains the data that the receiver still needs, is invalidated beyond the same
limit, and can be resumed on another node. Undeliverable messages are stored in separate rows until a user requests
their redelivery.

Messages are signed according to the Standard Webhooks specification (standardwebhooks.com), which has libraries for
most languages.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
from urllib.parse import urlsplit

import msgspec

from frontend.errors import SqlError
from storage.encoding import keys
from storage.encoding.messages import SLOTS_STORAGE_ID
from storage.store import all_pairs
from storage.view import StorageView

PLUGIN = "webhook"
SECRET_PREFIX = "whsec_"
ATTEMPTS_MAX = 100
FAILURES_MAX = 1000
"""Maximum number of stored failures per webhook. At the limit, a failing message is retried indefinitely."""
URL_CHARACTERS_MAX = 2000

_FAILURES_INDEX = 1
_FORMATS = ("transaction", "debezium", "dsql")


class Webhook(msgspec.Struct, array_like=True, frozen=True):
    """The webhook definition stored in a slot's row.

    Attributes:
        tables: The tables, in the syntax of the /v1/stream parameter, or "" for all that the owner may read.
        secret: The key for signing messages.
        form: A `frontend.stream.jsonlines.Format` value.
        attempts_max: Number of attempts after which a message is stored as a failure.
        attempts: Number of consecutive failed attempts.
        error: The error of the last attempt, or "" if it succeeded.
    """

    url: str
    tables: str
    secret: str
    form: str
    attempts_max: int
    attempts: int = 0
    error: str = ""


class Failure(msgspec.Struct, array_like=True, frozen=True):
    """A message that could not be delivered.

    Attributes:
        identifier: The message ID. IDs sort in journal order.
        failed_us: When delivery was abandoned, in microseconds since the Unix epoch.
        is_due: True if a user has requested redelivery.
    """

    webhook: str
    identifier: str
    body: bytes
    failed_us: int
    attempts: int
    error: str
    is_due: bool = False


encode_failure = msgspec.msgpack.Encoder().encode
decode_failure = msgspec.msgpack.Decoder(Failure).decode
encode_webhook = msgspec.msgpack.Encoder().encode
decode_webhook = msgspec.msgpack.Decoder(Webhook).decode


def failures_prefix(name: str = "") -> bytes:
    """Return the key prefix of one webhook's failures, or of all failures if `name` is empty."""
    prefix = keys.prefix(SLOTS_STORAGE_ID, _FAILURES_INDEX)
    return prefix + name.encode() + b"\0" if name else prefix


def failures_of(view: StorageView, name: str = "") -> list[Failure]:
    """Return the failures of one webhook, oldest first, or those of all webhooks if `name` is empty."""
    prefix = failures_prefix(name)
    scan = view.store.scan(prefix, keys.successor(prefix), view.snapshot)
    return [decode_failure(value) for _, value in all_pairs(scan)]


def failure_key(failure: Failure) -> bytes:
    """Return the storage key of a failure's row."""
    return failures_prefix(failure.webhook) + failure.identifier.encode()


def message_identifier(name: str, lsn: int) -> str:
    """Return the ID of the message whose last line ends at `lsn`. The ID is the same on every retry."""
    return f"{name}_{lsn:016x}"


def new_secret() -> str:
    """Generate a random signing secret."""
    return SECRET_PREFIX + base64.b64encode(secrets.token_bytes(32)).decode()


def signature(secret: str, identifier: str, timestamp: int, body: bytes) -> str:
    """Return the value of the webhook-signature header. `timestamp` is in seconds since the Unix epoch."""
    digest = hmac.digest(_key(secret), b"%b.%d.%b" % (identifier.encode(), timestamp, body), hashlib.sha256)
    return f"v1,{base64.b64encode(digest).decode()}"


def _key(secret: str) -> bytes:
    if secret.startswith(SECRET_PREFIX):
        return base64.b64decode(secret.removeprefix(SECRET_PREFIX), validate=True)
    return secret.encode()


def check_webhook(webhook: Webhook) -> None:
    """Raise SqlError 22023 if the webhook's URL, format, attempt limit or secret is invalid."""
    try:
        address = urlsplit(webhook.url)
        is_http = address.scheme in ("http", "https") and bool(address.hostname) and address.port != 0
    except ValueError:
        is_http = False
    is_plain = webhook.url.isprintable() and " " not in webhook.url and len(webhook.url) <= URL_CHARACTERS_MAX
    if not (is_http and is_plain):
        raise SqlError(
            "22023", f'"{webhook.url}" is not a valid webhook URL', hint="The URL must begin with https:// or http://."
        )
    if webhook.form not in _FORMATS:
        raise SqlError(
            "22023", f'unrecognized format "{webhook.form}"', hint=f"Valid formats are {', '.join(_FORMATS)}."
        )
    if not 0 < webhook.attempts_max <= ATTEMPTS_MAX:
        raise SqlError("22023", f"attempts is {webhook.attempts_max}", hint=f"Use a value from 1 to {ATTEMPTS_MAX}.")
    try:
        key = _key(webhook.secret)
    except ValueError:
        key = b""
    if not key:
        raise SqlError("22023", "the secret is empty, or the text after whsec_ is not valid base64")
