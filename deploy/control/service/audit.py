"""The audit log of the service: one JSON object per API call or login, with the field names of CloudTrail.

The log is `audit.log` and its predecessor `audit.log.1`, each at most half of the size limit. Entries of
unauthenticated calls are limited in rate, because anyone can make such calls and could otherwise push all other entries
out. Logins have a pair of files of their own for the same reason: every SQL request over HTTP is one.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
import uuid
from pathlib import Path
from typing import Any

import msgspec

from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT
from journal.durable_files import fsync_directory

logger = logging.getLogger(__name__)

FILE_NAME = "audit.log"
LOGINS_FILE_NAME = "audit-logins.log"
UNAUTHENTICATED_PER_MINUTE_MAX = 100


class Identity(msgspec.Struct, rename="camel", omit_defaults=True):
    """The access key that signed a call. A login has only the `arn`, and none if it used no token."""

    access_key_id: str = ""
    arn: str = ""
    account_id: str = ""


class Entry(msgspec.Struct, rename="camel", omit_defaults=True):
    """One call. docs/reference/api.md describes the fields."""

    event_time: str
    event_source: str
    event_name: str
    aws_region: str
    request_id: str = msgspec.field(name="requestID")
    source_address: str = msgspec.field(name="sourceIPAddress")
    user_agent: str
    read_only: bool
    user_identity: Identity | None = None
    request_parameters: msgspec.Struct | dict[str, str] | None = None
    response_elements: dict[str, Any] | None = None
    error_code: str | None = None
    error_message: str | None = None
    unauthenticated_calls_omitted: int = 0
    event_count: int = 1
    recipient_account_id: str = ""


def record_action(
    directory: Path, name: str, parameters: dict[str, str], *, account: str = DEFAULT_ACCOUNT, actor: str = "operator"
) -> None:
    """Write a durable entry for an action that is not an API call. Any process may call this; it waits for one fsync.

    Args:
        directory: The service's directory.
        name, parameters: The event's name, such as `DrainHost`, and its details, which must contain no secret.
        account: The account that can look the entry up.
        actor: `operator`, or `host/NAME` for an action that a host has decided on.
    """
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    entry = Entry(now, "boreal", name, "", str(uuid.uuid4()), "", "", False, Identity(arn=actor), parameters)
    entry.recipient_account_id = account
    line = msgspec.json.encode(entry) + b"\n"
    try:
        AuditLog(directory, 1 << 62)._append(line, is_durable=True)
    except OSError as error:
        logger.error("could not write to the audit log: %s: %s", error, line.decode().rstrip())


class AuditLog:
    """Appends entries to the audit log in a directory."""

    def __init__(self, directory: Path, bytes_max: int, name: str = FILE_NAME) -> None:
        self._path = directory / name
        self._file_bytes_max = bytes_max // 2
        self._lock = asyncio.Lock()
        self._minute = self._unauthenticated = self._omitted = 0

    async def write(self, *entries: Entry) -> None:
        """Append entries, durably if a call has changed something.

        The call has already taken effect, so an entry that cannot be written goes to the service's own log.
        """
        if lines := b"".join(map(self._line, entries)):
            is_durable = not all(entry.read_only or entry.error_code for entry in entries)
            try:
                async with self._lock:
                    await asyncio.to_thread(self._append, lines, is_durable=is_durable)
            except OSError as error:
                logger.error("could not write to %s: %s: %s", self._path, error, lines.decode().rstrip())

    def _line(self, entry: Entry) -> bytes:
        """Encode an entry, or return b"" if it is only counted."""
        if entry.user_identity is None:
            if (minute := int(time.monotonic() // 60)) != self._minute:
                self._minute, self._unauthenticated = minute, 0
            self._unauthenticated += 1
            if self._unauthenticated > UNAUTHENTICATED_PER_MINUTE_MAX:
                self._omitted += entry.event_count
                return b""
        entry.unauthenticated_calls_omitted, self._omitted = self._omitted, 0
        return msgspec.json.encode(entry) + b"\n"

    def _append(self, line: bytes, *, is_durable: bool) -> None:
        if self._path.exists() and self._path.stat().st_size + len(line) > self._file_bytes_max:
            self._path.replace(f"{self._path}.1")
        with self._path.open("a+b") as file:
            size = file.tell()
            if size and os.pread(file.fileno(), 1, size - 1) != b"\n":  # a crash or a full disk cut the last entry
                line = b"\n" + line
            file.write(line)
            file.flush()
            if is_durable:
                os.fsync(file.fileno())
        if not size:
            fsync_directory(self._path.parent)
