"""Webhooks: consumers of the change stream that the node itself sends to, so that nobody has to run a program.

A webhook is a replication slot whose plugin is `webhook`: its row says, beside where and how to send, how far the receiver is. So it holds back what the
receiver still needs, is lost beyond the same limit, and goes on at another node, like any slot. What could not be delivered lies in rows beside it, until
somebody has it sent again.

Messages are signed as the Standard Webhooks specification (standardwebhooks.com) has it, for which there are libraries in most languages.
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
from storage.view import View

PLUGIN = "webhook"
SECRET_PREFIX = "whsec_"
ATTEMPTS_MAX = 100
FAILURES_MAX = 1000
"""Of one webhook. With more it is not given up, but tried again and again."""
URL_CHARACTERS_MAX = 2000

_FAILURES_INDEX = 1
_FORMATS = ("transaction", "debezium", "dsql")


class Webhook(msgspec.Struct, array_like=True, frozen=True):
    """What a slot's row says of the webhook.

    Attributes:
        tables: as the parameter of /v1/stream has them; "": all that the owner may read.
        secret: what messages are signed with.
        form: of `frontend.stream.jsonlines.Format`.
        attempts_max: after which a message is given up.
        attempts: that have failed one after the other.
        error: what was wrong with the last one; "": nothing.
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
        identifier: the message's; its order is that of the journal.
        failed_us: when it was given up, µs since the Unix epoch.
        is_due: somebody wants it to be sent again.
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
    """Of the keys of a webhook's failures, or of all."""
    prefix = keys.prefix(SLOTS_STORAGE_ID, _FAILURES_INDEX)
    return prefix + name.encode() + b"\0" if name else prefix


def failures_of(view: View, name: str = "") -> list[Failure]:
    """Of a webhook, or of all; the oldest first."""
    prefix = failures_prefix(name)
    scan = view.store.scan(prefix, keys.successor(prefix), view.snapshot)
    found: list[Failure] = []
    while not scan.done:
        found += [decode_failure(value) for _, value in scan.fetch(FAILURES_MAX)]
    return found


def failure_key(failure: Failure) -> bytes:
    """The view key of its row."""
    return failures_prefix(failure.webhook) + failure.identifier.encode()


def message_identifier(name: str, lsn: int) -> str:
    """Of the message whose last line ends at an LSN: the same whenever it is sent."""
    return f"{name}_{lsn:016x}"


def new_secret() -> str:
    """A random one."""
    return SECRET_PREFIX + base64.b64encode(secrets.token_bytes(32)).decode()


def signature(secret: str, identifier: str, timestamp: int, body: bytes) -> str:
    """The header webhook-signature. `timestamp`: seconds since the Unix epoch."""
    digest = hmac.digest(_key(secret), b"%b.%d.%b" % (identifier.encode(), timestamp, body), hashlib.sha256)
    return f"v1,{base64.b64encode(digest).decode()}"


def _key(secret: str) -> bytes:
    if secret.startswith(SECRET_PREFIX):
        return base64.b64decode(secret.removeprefix(SECRET_PREFIX), validate=True)
    return secret.encode()


def check_webhook(webhook: Webhook) -> None:
    """22023 for what cannot be."""
    try:
        address = urlsplit(webhook.url)
        is_http = address.scheme in ("http", "https") and bool(address.hostname) and address.port != 0
    except ValueError:
        is_http = False
    is_plain = webhook.url.isprintable() and " " not in webhook.url and len(webhook.url) <= URL_CHARACTERS_MAX
    if not (is_http and is_plain):
        raise SqlError(
            "22023", f'"{webhook.url}" is no address that a webhook can have', hint="It begins with https://."
        )
    if webhook.form not in _FORMATS:
        raise SqlError("22023", f'there is no format "{webhook.form}"', hint=f"There are {', '.join(_FORMATS)}.")
    if not 0 < webhook.attempts_max <= ATTEMPTS_MAX:
        raise SqlError("22023", f"attempts is {webhook.attempts_max}", hint=f"It can be 1 to {ATTEMPTS_MAX}.")
    try:
        key = _key(webhook.secret)
    except ValueError:
        key = b""
    if not key:
        raise SqlError("22023", "the secret is empty, or no base64 follows whsec_")
