"""The audit log of the service: one JSON object per API call or login, with the field names of CloudTrail.

Entries go to a file for log collectors, and those of an account also to the `AuditStore`, for lookups. The file is
`audit.log` with its predecessor `audit.log.1`, each at most half of the size limit. Entries of unauthenticated calls
are limited in rate, because anyone can make them. Logins have files of their own: every SQL request over HTTP is one.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sqlite3
import sys
from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Protocol

import msgspec

from deploy.control import machine
from deploy.control.service.audit_store import AuditStore, create_private
from deploy.control.service.model import lower_first
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT, AccessKey
from journal.durable_files import fsync_directory

logger = logging.getLogger(__name__)

FILE_NAME = "audit.log"
LOGINS_FILE_NAME = "audit-logins.log"
UNAUTHENTICATED_PER_MINUTE_MAX = 100
_OWN_SOURCE = "boreal"
_SECRET_MEMBERS = ("ParameterValue", "SecretAccessKey", "SessionToken", "TemplateBody", "WebIdentityToken", "secret")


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
    request_parameters: dict[str, Any] | None = None
    response_elements: dict[str, Any] | None = None
    error_code: str | None = None
    error_message: str | None = None
    unauthenticated_calls_omitted: int = 0
    event_count: int = 1
    recipient_account_id: str = ""

    @classmethod
    def now(cls, source: str, name: str, region: str = "", address: str = "", user_agent: str = "") -> Entry:
        """Return the entry of a change that is made now."""
        now = f"{datetime.fromtimestamp(int(machine.wall_seconds()), UTC):%Y-%m-%dT%H:%M:%SZ}"
        return cls(now, source, name, region, machine.new_uuid(), address, user_agent, read_only=False)

    def identify(self, key: AccessKey) -> None:
        """Attribute the entry to a key and its account."""
        self.user_identity, self.recipient_account_id = Identity(key.id, key.principal, key.account), key.account

    def copies_for(self, accounts: set[str]) -> list[Entry]:
        """Return a copy for each of these accounts other than the recipient."""
        others = accounts - {self.recipient_account_id}
        return [msgspec.structs.replace(self, recipient_account_id=each) for each in others]

    @property
    def is_change(self) -> bool:
        """Check whether the call has changed something."""
        return not (self.read_only or self.error_code)

    @property
    def kind(self) -> str:
        """Return the name of the entries that share a size limit with this one in its account."""
        if self.event_source == _OWN_SOURCE:
            return "action"
        if self.event_name.startswith(("DbConnect", "AssumeRole")):  # callers outside the account can cause refusals
            return "refused login" if self.error_code else "login"
        kind = "change" if self.is_change else "other"
        if self.user_identity is not None and (caller := self.user_identity.account_id) != self.recipient_account_id:
            return "refused foreign call" if self.error_code else f"{kind} by {caller}"
        return kind


def record_action(
    directory: Path, name: str, parameters: dict[str, str], *, account: str = DEFAULT_ACCOUNT, actor: str = "operator"
) -> None:
    """Write a durable entry for an action that is not an API call. Any process may call this; it waits for the disk.

    Args:
        directory: The service's directory.
        name, parameters: The event's name, such as `DrainHost`, and its details, which must contain no secret.
        account: The account that can look the entry up.
        actor: `operator`, or `host/NAME` for an action that a host has decided on.
    """
    entry = Entry.now(_OWN_SOURCE, name)
    entry.user_identity, entry.request_parameters, entry.recipient_account_id = Identity(arn=actor), parameters, account
    AuditLog(directory, sys.maxsize).save([entry])  # only the service knows the limit


def record_key_action(directory: Path, name: str, key: AccessKey) -> None:
    """Call `record_action` for the creation or the revocation of a key, in the key's account."""
    details = {"accessKeyId": key.id, "principal": key.principal, "actions": " ".join(key.actions)}
    record_action(directory, name, details | (key.trust.details() if key.trust else {}), account=key.account)


def without_secrets(members: object) -> Any:
    """Return a request or a response as an entry shows it. CloudTrail starts the names of members in lower case."""
    if isinstance(members := msgspec.to_builtins(members), dict):
        named = ((lower_first(name), value) for name, value in members.items() if name not in _SECRET_MEMBERS)
        return {name: value if name.lower().endswith("tags") else without_secrets(value) for name, value in named}
    return list(map(without_secrets, members)) if isinstance(members, list | tuple) else members


class Replication(Protocol):
    """The stores of a fleet's other hosts. The methods wait for a limited time, and raise nothing."""

    async def spread(self) -> None:
        """Wait until another host has this one's entries."""

    async def gather(self) -> None:
        """Wait until this host has the entries of the others."""


class AuditLog:
    """Appends entries to the audit log in a directory."""

    def __init__(
        self, directory: Path, bytes_max: int, replication: Replication | None = None, name: str = FILE_NAME
    ) -> None:
        self.store = AuditStore(directory, bytes_max)
        self.replication = replication
        self._path = directory / name
        self._file_bytes_max = bytes_max // 2
        self._lock = asyncio.Lock()
        self._minute = 0
        self._unauthenticated, self._omitted = Counter[str](), Counter[str]()  # by account

    async def write(self, *entries: Entry) -> None:
        """Append entries. If a call has changed something, wait until they are durable and on another host."""
        if kept := list(filter(self._admit, entries)):
            async with self._lock:
                await asyncio.to_thread(self.save, kept)
            if self.replication is not None and any(entry.is_change for entry in kept):
                await self.replication.spread()

    def save(self, entries: Sequence[Entry]) -> None:
        """Write entries. Their calls have already taken effect, so after a failure they go to the service's own log."""
        lines, is_durable = list(map(msgspec.json.encode, entries)), any(entry.is_change for entry in entries)
        rows = [(each.recipient_account_id, each.kind, line) for each, line in zip(entries, lines, strict=True)]
        try:
            self._append(b"\n".join([*lines, b""]), is_durable=is_durable)
            if owned := [row for row in rows if row[0]]:
                self.store.append(owned, is_durable=is_durable)
        except (OSError, sqlite3.Error) as error:
            logger.error("could not write to the audit log: %s: %s", error, b" ".join(lines).decode())

    def _admit(self, entry: Entry) -> bool:
        """Return False for an entry that is only counted."""
        account = entry.recipient_account_id
        if entry.user_identity is None:
            if (minute := int(machine.monotonic() // 60)) != self._minute:
                self._minute, self._unauthenticated = minute, Counter()
            self._unauthenticated[account] += 1
            if self._unauthenticated[account] > UNAUTHENTICATED_PER_MINUTE_MAX:
                self._omitted[account] += entry.event_count
                return False
        entry.unauthenticated_calls_omitted = self._omitted.pop(account, 0) + self._omitted.pop("", 0)
        return True

    def _append(self, line: bytes, *, is_durable: bool) -> None:
        if self._path.exists() and self._path.stat().st_size + len(line) > self._file_bytes_max:
            self._path.replace(f"{self._path}.1")
        create_private(self._path)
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
