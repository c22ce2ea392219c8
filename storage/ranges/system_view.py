"""System views for nodes that keep nothing on disk: a member sends its system keys, and the node builds a view of them.

    serve_system_keys(endpoint, view)                             once, at every member with a storage view
    view = open_system_view(path, await fetch_system_keys(client.call))
    client.subscribe(view.apply, view.frontier.position, commit_ts=view.snapshot)

The time depends on the number of system keys and not on the tables. The member keeps no state between two pieces: each
request names the snapshot and the key at which to continue.

**History.** The catalog and the statistics are sent with all retained versions, because AS OF and change streams read
them at old snapshots. Of the other keys only the newest version is sent, because a sequence or a heartbeat may have
millions. Reading one of those at an earlier snapshot raises `SystemHistoryMissing`, unless that version answers it.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Awaitable, Callable, Collection, Sequence
from pathlib import Path
from typing import Any

import msgspec

from journal.channel import Channel, Endpoint, Kind, Reply
from storage.cache.pages import AFTER_VERSIONS
from storage.catalog.objects import CATALOG_STORAGE_ID, STATISTICS_STORAGE_ID
from storage.encoding import keys
from storage.encoding.bounds import SYSTEM_KEYS
from storage.encoding.messages import MESSAGES_PREFIX, NOTIFICATIONS_PREFIX
from storage.encoding.versions import VERSION_LENGTH, check, inverted, iterator_below
from storage.mvcc.store import VersionedStore
from storage.mvcc.table_sizes import TableSizes
from storage.store import Scan
from storage.view import NewStore, Seed, StorageView
from storage.waiting import ReadFailed

PIECE_VERSIONS = 1000
PIECE_BYTES = 256 << 10
RETRY_SECONDS = 0.02
CACHE_BYTES = 8 << 20
WRITE_BUFFER_BYTES = 2 << 20

_WITH_HISTORY = tuple(storage.to_bytes(4) for storage in (CATALOG_STORAGE_ID, STATISTICS_STORAGE_ID))
_NEVER_READ = (MESSAGES_PREFIX, NOTIFICATIONS_PREFIX)
_FIRST_SYSTEM_KEY = keys.prefix(CATALOG_STORAGE_ID, 0)

Call = Callable[[Kind[Any, Any], Any], Awaitable[Any]]
"""`Channel.call` or `JournalClient.call`."""


class SystemHistoryMissing(ReadFailed):
    """A system key was read at a snapshot from before this node started."""

    sqlstate = "72000"


class PieceRequest(msgspec.Struct, array_like=True, frozen=True):
    """A request for the versions from the stored key `start` on. A `commit_ts` of -1 means the member's frontier."""

    start: bytes
    commit_ts: int


class Piece(msgspec.Struct, array_like=True, frozen=True):
    """Some versions of system keys, with the member's current frontier and horizon.

    Attributes:
        rest: The stored key at which to continue, or b"" at the end. It is the request's `start` if the member cannot
            answer yet.
    """

    position: int
    commit_ts: int
    horizon: int
    versions: list[tuple[bytes, bytes]]
    rest: bytes


SYSTEM_PIECE = Kind[PieceRequest, Piece]("system keys")


def serve_system_keys(endpoint: Endpoint, view: StorageView) -> None:
    """Let other nodes fetch the system keys of a member's storage view, which is whole or a system view."""

    def answer(_: Channel, request: PieceRequest, reply: Reply) -> None:
        snapshot = view.snapshot if request.commit_ts < 0 else request.commit_ts
        versions, rest = _read_piece(view, max(request.start, _FIRST_SYSTEM_KEY), snapshot)
        reply(Piece(view.frontier.position, view.snapshot, view.horizon, versions, rest))

    endpoint.serve(SYSTEM_PIECE, answer)


def _read_piece(view: StorageView, start: bytes, snapshot: int) -> tuple[list[tuple[bytes, bytes]], bytes]:
    """Return some versions up to `snapshot` from the stored key `start` on, and the key at which to continue."""
    if snapshot > view.snapshot or any(layer.holds(_FIRST_SYSTEM_KEY, SYSTEM_KEYS.high) for layer in view.store.layers):
        return [], start  # a large transaction's system keys are the first of its rows to be moved
    database, suffix = view.written_database(), inverted(snapshot)
    iterator = iterator_below(database, SYSTEM_KEYS.high)
    iterator.seek(start)
    versions: list[tuple[bytes, bytes]] = []
    steps = size = 0
    while (stored := iterator.key()) is not None:
        if steps >= PIECE_VERSIONS or size >= PIECE_BYTES:
            return versions, stored
        steps += 1
        key = stored[:-VERSION_LENGTH]
        if key.startswith(_NEVER_READ):
            iterator.seek(keys.successor(next(filter(key.startswith, _NEVER_READ))))
        elif stored[-VERSION_LENGTH:] < suffix:
            iterator.seek(key + suffix)
        else:
            value, has_history = iterator.value(), key.startswith(_WITH_HISTORY)
            if value or has_history:
                versions.append((stored, value))
                size += len(stored) + len(value)
            if has_history:
                iterator.next()
            else:
                iterator.seek(key + AFTER_VERSIONS)
    check(iterator, database)
    return versions, b""


async def fetch_system_keys(call: Call) -> Seed:
    """Fetch the system keys at a member's frontier. Raises ConnectionError if no member answers."""
    piece: Piece = await call(SYSTEM_PIECE, PieceRequest(_FIRST_SYSTEM_KEY, -1))
    first, versions, horizon = piece, piece.versions, piece.horizon
    while piece.rest:
        start = piece.rest
        piece = await call(SYSTEM_PIECE, PieceRequest(start, first.commit_ts))
        versions += piece.versions
        horizon = max(horizon, piece.horizon)
        if horizon > first.commit_ts:  # the snapshot has been garbage-collected in the meantime
            first = piece = await call(SYSTEM_PIECE, PieceRequest(_FIRST_SYSTEM_KEY, -1))
            versions, horizon = piece.versions, piece.horizon
        elif piece.rest == start:
            await asyncio.sleep(RETRY_SECONDS)
    return Seed(first.position, first.commit_ts, horizon, versions)


class SystemStore(VersionedStore):
    """A store that refuses the reads that would need versions which were not fetched."""

    __slots__ = ("_fetched_at",)

    def __init__(self, database: Any, commit_ts: int, cache_bytes: int, column_bytes: int) -> None:
        super().__init__(database, commit_ts, cache_bytes, column_bytes)
        self._fetched_at = commit_ts

    def _require_history(self, key: bytes, snapshot: int) -> None:
        if snapshot < self._fetched_at and not key.startswith(_WITH_HISTORY):
            raise SystemHistoryMissing(
                "this gateway does not have the state of sequences and other system data from before it started",
                sqlstate=SystemHistoryMissing.sqlstate,
                hint="Read it at a later snapshot.",
            )

    def get(self, key: bytes, snapshot: int) -> bytes | None:
        value = super().get(key, snapshot)
        if value is None:
            self._require_history(key, snapshot)
        return value

    def get_version(self, key: bytes, snapshot: int) -> tuple[int, bytes] | None:
        version = super().get_version(key, snapshot)
        if version is None:
            self._require_history(key, snapshot)
        return version

    def get_each(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        return [self.get(key, snapshot) for key in keys]

    def changed(self, keys: Sequence[bytes], snapshot: int, newest: int) -> bool:
        for key in keys:
            self._require_history(key, snapshot)
        return super().changed(keys, snapshot, newest)

    def scan(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> Scan:
        self._require_history(low, snapshot)
        return super().scan(low, high, snapshot, reverse=reverse)

    def dedicated_scan(
        self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False, places: Collection[int] | None = None
    ) -> Scan:
        self._require_history(low, snapshot)
        return super().dedicated_scan(low, high, snapshot, reverse=reverse, places=places)


def open_system_view(
    path: Path,
    seed: Seed,
    *,
    later: Callable[[Callable[[], None]], object] | None = None,
    new_store: NewStore = SystemStore,
    new_sizes: type[TableSizes] = TableSizes,
) -> StorageView:
    """Create a temporary system view. It replaces whatever is at `path`, and `close` deletes it.

    Its owner should collect its garbage like that of any other storage view.
    """
    shutil.rmtree(path, ignore_errors=True)
    path.parent.mkdir(parents=True, exist_ok=True)
    return StorageView(
        path,
        bounds=SYSTEM_KEYS,
        cache_bytes=CACHE_BYTES,
        write_buffer_bytes=WRITE_BUFFER_BYTES,
        later=later,
        seed=seed,
        is_temporary=True,
        new_store=new_store,
        new_sizes=new_sizes,
    )
