"""The audit log of the API: one JSON object per call, with the field names of CloudTrail.

The log is `audit.log` and its predecessor `audit.log.1`, each at most half of the size limit. Entries of
unauthenticated calls are limited in rate, because anyone can make such calls and could otherwise push all other entries
out.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from pathlib import Path
from typing import Any

import msgspec

from journal.durable_files import fsync_directory

logger = logging.getLogger(__name__)

FILE_NAME = "audit.log"
UNAUTHENTICATED_PER_MINUTE_MAX = 100


class Identity(msgspec.Struct, rename="camel"):
    """The access key that signed a call."""

    access_key_id: str
    arn: str
    account_id: str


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


class AuditLog:
    """Appends entries to the audit log in a directory."""

    def __init__(self, directory: Path, bytes_max: int) -> None:
        self._path = directory / FILE_NAME
        self._file_bytes_max = bytes_max // 2
        self._lock = asyncio.Lock()
        self._minute = self._unauthenticated = self._omitted = 0

    async def write(self, entry: Entry) -> None:
        """Append an entry, durably if the call has changed something.

        The call has already taken effect, so an entry that cannot be written goes to the service's own log.
        """
        if entry.user_identity is None:
            if (minute := int(time.monotonic() // 60)) != self._minute:
                self._minute, self._unauthenticated = minute, 0
            self._unauthenticated += 1
            if self._unauthenticated > UNAUTHENTICATED_PER_MINUTE_MAX:
                self._omitted += 1
                return
        entry.unauthenticated_calls_omitted, self._omitted = self._omitted, 0
        line = msgspec.json.encode(entry) + b"\n"
        try:
            async with self._lock:
                await asyncio.to_thread(self._append, line, is_durable=not (entry.read_only or entry.error_code))
        except OSError as error:
            logger.error("could not write to %s: %s: %s", self._path, error, line.decode().rstrip())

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
