"""The audit entries of each account, in SQLite. In a fleet, every host stores those of all hosts.

Each account has a limit of its own for each kind of entry, so entries push out only their like. An entry has the random
name of the file that first stored it, and a number that rises in that file. The highest number of each such *origin*
therefore says what a copy lacks.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
import threading
import weakref
from collections.abc import Iterator, Sequence
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from deploy.control import machine

FILE_NAME = "audit.db"
SHARE = 32
"""The entries of one account and kind may take `audit_bytes_max` divided by this."""
PAGE_BYTES = 512 << 10
_OPENING = threading.Lock()  # SQLite does not wait for another connection that is changing the journal mode
_SCHEMA = """
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS own AS SELECT hex(randomblob(8)) AS origin;
    CREATE TABLE IF NOT EXISTS positions (origin PRIMARY KEY, number);
    CREATE TABLE IF NOT EXISTS sizes (account, kind, bytes, PRIMARY KEY (account, kind));
    CREATE TABLE IF NOT EXISTS entries (time_us, origin, number, account, kind, body, PRIMARY KEY (origin, number));
    CREATE INDEX IF NOT EXISTS by_account ON entries (account, time_us, origin, number);
    CREATE INDEX IF NOT EXISTS by_kind ON entries (account, kind, time_us);
    CREATE TRIGGER IF NOT EXISTS added AFTER INSERT ON entries BEGIN
        REPLACE INTO positions VALUES (new.origin, new.number);
        INSERT INTO sizes VALUES (new.account, new.kind, length(new.body))
            ON CONFLICT (account, kind) DO UPDATE SET bytes = bytes + excluded.bytes;
    END;
    CREATE TRIGGER IF NOT EXISTS removed AFTER DELETE ON entries BEGIN
        UPDATE sizes SET bytes = bytes - length(old.body) WHERE (account, kind) = (old.account, old.kind);
    END;
"""


class StoredEntry(NamedTuple):
    """An entry in JSON (`body`). The first three fields give the order of lookups."""

    time_us: int
    origin: str
    number: int
    account: str
    kind: str
    body: bytes


class AuditStore:
    """The file in a service's directory. Any thread may call the methods, which raise `sqlite3.Error` or OSError."""

    def __init__(self, directory: Path, audit_bytes_max: int) -> None:
        self._path = directory / FILE_NAME
        self._bytes_max = audit_bytes_max // SHARE
        self._lock = threading.Lock()

    def append(self, entries: Sequence[tuple[str, str, bytes]], *, is_durable: bool) -> None:
        """Store new entries, each given as its account, its kind and its JSON."""
        with self._writing(is_durable=is_durable) as file:
            [(origin, last)] = file.execute("SELECT origin, number FROM own LEFT JOIN positions USING (origin)")
            now_us = machine.wall_us()
            # The time keeps an old disk image from using numbers again.
            for number, entry in enumerate(entries, max(now_us, (last or 0) + 1)):
                self._insert(StoredEntry(now_us, origin, number, *entry))

    def merge(self, entries: Sequence[StoredEntry]) -> None:
        """Store what `after` has returned on another host."""
        with self._writing(is_durable=False) as file:
            known = dict(file.execute("SELECT * FROM positions"))
            for entry in entries:
                if entry.number > known.get(entry.origin, 0):
                    self._insert(entry)

    def positions(self) -> dict[str, int]:
        """Return the highest number of each origin."""
        with self._lock:
            return dict(self._file.execute("SELECT * FROM positions"))

    def after(self, positions: dict[str, int]) -> list[StoredEntry]:
        """Return the next page of the entries that a store with these `positions` lacks, or [] if there are none."""
        query = "SELECT * FROM entries WHERE origin = ? AND number > ? ORDER BY number"
        return self._page(query, *[(origin, positions.get(origin, 0)) for origin in self.positions()])

    def before(self, account: str, end: tuple[int, str, int], start_us: int, text: bytes) -> list[StoredEntry]:
        """Return the next page of an account's entries that contain a text, newest first, or [] if there are none."""
        query = (
            "SELECT * FROM entries WHERE account = ? AND (time_us, origin, number) < (?, ?, ?) AND time_us >= ? "
            "AND instr(body, ?) ORDER BY time_us DESC, origin DESC, number DESC"
        )
        return self._page(query, (account, *end, start_us, text))

    def _page(self, query: str, *runs: tuple[object, ...]) -> list[StoredEntry]:
        page, size = [], 0
        with self._lock, contextlib.closing(self._file.cursor()) as cursor:
            for entry in (StoredEntry(*row) for parameters in runs for row in cursor.execute(query, parameters)):
                page.append(entry)
                if (size := size + len(entry.body)) >= PAGE_BYTES:
                    break
        return page

    def _insert(self, entry: StoredEntry) -> None:
        file, alike, group = self._file, "(account, kind) = (?, ?)", (entry.account, entry.kind)
        file.execute("INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?)", entry)
        while file.execute(f"SELECT bytes FROM sizes WHERE {alike}", group).fetchone()[0] > self._bytes_max:
            oldest = f"SELECT rowid FROM entries WHERE {alike} ORDER BY time_us LIMIT 1"
            file.execute(f"DELETE FROM entries WHERE rowid = ({oldest})", group)

    @contextlib.contextmanager
    def _writing(self, *, is_durable: bool) -> Iterator[sqlite3.Connection]:
        with self._lock, self._file as file:
            file.execute(f"PRAGMA synchronous = {'FULL' if is_durable else 'NORMAL'}")
            file.execute("BEGIN IMMEDIATE")
            yield file

    @cached_property
    def _file(self) -> sqlite3.Connection:
        with _OPENING:
            create_private(self._path)
            file = sqlite3.connect(self._path, check_same_thread=False)
            file.executescript(_SCHEMA)
        weakref.finalize(self, file.close)
        return file


def create_private(path: Path) -> None:
    """Create a missing file for the owner of its directory alone, even in a command that root runs."""
    with contextlib.suppress(FileExistsError):
        path.touch(0o600, exist_ok=False)
        if os.geteuid() == 0:
            os.chown(path, path.parent.stat().st_uid, -1, follow_symlinks=False)
