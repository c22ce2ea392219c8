"""The RocksDB database of a storage view: its options, flushes and compactions, whatever its keys mean."""

from __future__ import annotations

import asyncio
import shutil
import threading
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from rocksdict import (
    AccessType,
    BottommostLevelCompaction,
    Cache,
    CompactOptions,
    DBCompressionType,
    Options,
    Rdict,
    SliceTransform,
    WriteOptions,
)

from journal.errors import CorruptData
from storage.encoding.table_files import table_options
from storage.encoding.versions import FILTERED_LENGTH, ViewUnavailable, failure, is_corruption, read_options

_DELETED_WINDOW = 4096
_LAST_LEVEL = 6
_LAZY_FILES_MAX = 20
_OPTION_ROOM_BYTES = 4 << 20  # Changing an option writes a MANIFEST and an OPTIONS file.
FLUSH_POLL_SECONDS = 0.02
_FLUSH_POLLS_MAX = 150
RECLAIM_SECONDS = 10
_DEFAULT_TTL_SECONDS = 30 * 86_400
BLOCK_BYTES = 8 << 10
LEVEL0_FILES_MAX = 12  # level-0 files are not compacted yet, so every read consults all of them
ROOM_BYTES = 1 << 30
"""RocksDB rewrites a few hundred megabytes at a time, and a full disk would stop the node."""


def new_block_cache(size_bytes: int) -> Cache:
    """Create a cache of RocksDB blocks, which several storage views may share."""
    # A lock-free cache is safe to use in forked workers. Reads cost the same as with an LRU cache.
    return Cache.new_hyper_clock_cache(size_bytes, BLOCK_BYTES)


def _options(block_cache: Cache, write_buffer_bytes: int) -> Options:
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_write_buffer_size(write_buffer_bytes)
    options.set_max_write_buffer_number(6)
    # Beyond these limits a write, and with it the node, stalls for compaction, possibly for half a minute. Bulk writers
    # are throttled much earlier (`ViewFiles.is_behind`).
    options.set_level_zero_slowdown_writes_trigger(8 * LEVEL0_FILES_MAX)
    options.set_level_zero_stop_writes_trigger(16 * LEVEL0_FILES_MAX)
    options.set_max_background_jobs(2)
    options.set_keep_log_file_num(2)
    options.set_max_log_file_size(1 << 20)
    options.set_manifest_preallocation_size(64 << 10)  # a storage node has many views, and the default is 4 MB each
    # A MANIFEST quotes the first and last key of every file that it has listed, and erasure cannot ask for a new one.
    options.set_max_manifest_file_size(1)
    options.set_max_open_files(-1)  # a forked worker must not have to open files (see `storage.fork_pin`)
    options.set_paranoid_checks(True)
    options.set_level_compaction_dynamic_level_bytes(True)
    # Every new file contains the frontier key and some table's keys, and so overlaps everything in between. The next
    # level is therefore rewritten for every four new files and must be small.
    options.set_max_bytes_for_level_base(2 * write_buffer_bytes)
    options.set_target_file_size_base(write_buffer_bytes // 2)
    options.set_target_file_size_multiplier(2)
    # Compact files that consist mostly of deleted keys, as at the head of a queue. Otherwise reads would step over them
    # until RocksDB compacts the file for another reason.
    options.add_compact_on_deletion_collector_factory(_DELETED_WINDOW, _DELETED_WINDOW // 2, 0.5)
    options.set_compression_type(DBCompressionType.lz4())  # uncached blocks are read often, so favor speed
    options.set_prefix_extractor(SliceTransform.create_fixed_prefix(FILTERED_LENGTH))
    options.set_block_based_table_factory(table_options(block_cache, BLOCK_BYTES))
    return options


class _OrderedDatabase:
    """The methods of the RocksDB handle `raw`, with iterators that see all keys unless they are given other options.

    With prefix filters, RocksDB's default iterator silently skips the files that lack the prefix of its last seek.
    """

    def __init__(self, raw: Rdict) -> None:
        self.raw = raw
        vars(self).update({name: getattr(raw, name) for name in dir(raw) if not name.startswith("_")})
        for name in ("iter", "items", "keys", "values"):
            setattr(self, name, partial(getattr(raw, name), read_opt=read_options()))


def open_read_only(path: Path, block_cache: Cache, *, is_lazy: bool = False) -> Any:
    """Open the present files of a database that another process writes. Raises rocksdict's plain Exception.

    Args:
        is_lazy: Keep only a few table files open, and report a damaged or missing one only to the read that needs it.
    """
    options, access = _options(block_cache, 1 << 20), AccessType.read_only(False)
    options.create_if_missing(False)
    options.set_max_file_opening_threads(1)
    if is_lazy:
        options.set_max_open_files(_LAZY_FILES_MAX)
        options.set_skip_stats_update_on_db_open(True)
        options.set_paranoid_checks(False)
    return _OrderedDatabase(Rdict(str(path), options, column_families={"default": options}, access_type=access))


class ViewFiles:
    """An open RocksDB database without a write-ahead log.

    Attributes:
        database: The handle. It lacks the events that the storage view buffers (`StorageView.written_database`).
        is_postponing: RocksDB starts no compactions by itself (`postpone_compactions`).

    Raises:
        CorruptData: A file is wrong or missing.
        ViewUnavailable: The database cannot be opened for another reason.
    """

    def __init__(self, path: Path, block_cache: Cache, write_buffer_bytes: int) -> None:
        self._path = path
        self._compactions: list[threading.Thread] = []
        self.is_postponing = False
        self._reclaim_count = 0  # of running calls of `reclaim_space`
        self.options = options = _options(block_cache, write_buffer_bytes)
        if not (path / "CURRENT").exists() and any(path.glob("*.sst")):  # RocksDB would begin anew, and delete them
            raise CorruptData(f"view {path} has no file CURRENT")
        try:
            # Without `column_families`, an existing database is opened with the options in its own options file and an
            # 8 MiB cache.
            self.database: Any = _OrderedDatabase(Rdict(str(path), options, column_families={"default": options}))
        except Exception as error:
            kind = CorruptData if is_corruption(error) else ViewUnavailable
            raise kind(f"view {path} cannot be opened: {error}") from error
        write_options: Any = WriteOptions()
        write_options.disable_wal = True
        self.database.raw.set_write_options(write_options)

    def rocksdb_property(self, name: str) -> int:
        """Return an integer property of RocksDB, or 0 if it is unavailable."""
        return int(self.database.property_int_value(name) or 0)

    @property
    def is_behind(self) -> bool:
        """Check whether RocksDB has a flush or compaction backlog, so that bulk writers should wait. Costs 2 µs."""
        return self.level0_files >= LEVEL0_FILES_MAX or self.rocksdb_property("rocksdb.num-immutable-mem-table") > 1

    @property
    def level0_files(self) -> int:
        """Return the number of files that have not been compacted yet."""
        return int(self.database.property_value("rocksdb.num-files-at-level0") or 0)

    @property
    def memtable_bytes(self) -> int:
        """Return the size of the writes that RocksDB holds in memory and has not begun to flush."""
        return self.rocksdb_property("rocksdb.cur-size-active-mem-table")

    def flush(self, *, wait: bool) -> None:
        """Start writing the memtable to a file. Raises NodeFatal if this or an earlier flush has failed."""
        try:
            self.database.flush(wait=wait)
        except Exception as error:
            raise failure(self._path, error) from error

    @property
    def is_compacting(self) -> bool:
        """Check whether work from `start_compaction` is still running."""
        return any(thread.is_alive() for thread in self._compactions)

    def postpone_compactions(self, is_postponing: bool) -> None:
        """Stop or resume RocksDB's own compactions. A change blocks for a few fsyncs, and may raise NodeFatal.

        Nothing changes while the disk is full, and compactions do not stop during `reclaim_space`.
        """
        is_postponing = is_postponing and not self._reclaim_count
        if is_postponing != self.is_postponing and shutil.disk_usage(self._path).free > _OPTION_ROOM_BYTES:
            self.is_postponing = is_postponing
            self._set_option("disable_auto_compactions", str(is_postponing).lower())

    def _set_option(self, name: str, value: str) -> None:
        try:
            self.database.set_options({name: value})
        except Exception as error:
            raise failure(self._path, error) from error

    def start_compaction(
        self, ranges: Sequence[tuple[bytes | None, bytes | None]], last_level: BottommostLevelCompaction | None = None
    ) -> None:
        """Start rewriting the files of these (first key, last key) ranges, one after the other. None is no bound.

        By default, a file of the last level is rewritten only if newer files overlap it or it has deleted keys.
        """

        def compact(low: bytes | None, high: bytes | None, mode: BottommostLevelCompaction) -> None:
            options = CompactOptions()
            options.set_exclusive_manual_compaction(False)
            options.set_bottommost_level_compaction(mode)
            self.database.compact_range(low, high, options)

        def run() -> None:
            for _ in range(_FLUSH_POLLS_MAX):  # The file of a running flush would cause a second compaction.
                if not self.rocksdb_property("rocksdb.num-immutable-mem-table"):
                    break
                time.sleep(FLUSH_POLL_SECONDS)
            for low, high in ranges:
                compact(low, high, last_level or BottommostLevelCompaction.skip())
            for file in self.database.live_files():  # A file that overlaps no other has been moved down unchanged.
                if file["level"] == _LAST_LEVEL and file["num_deletions"]:
                    compact(file["start_key"], file["end_key"], BottommostLevelCompaction.force_optimized())

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        self._compactions = [*filter(threading.Thread.is_alive, self._compactions), thread]

    async def compact(self) -> None:
        """Rewrite all flushed files without their deleted keys, in RocksDB's threads. `close` interrupts it.

        RocksDB does not report a failure: the old files then remain among its live files.
        """
        self.start_compaction([(None, None)], BottommostLevelCompaction.force())
        while self.is_compacting:  # noqa: ASYNC110 - a future would not let `close` wait for the thread
            await asyncio.sleep(FLUSH_POLL_SECONDS)

    async def reclaim_space(self) -> None:
        """Make RocksDB's background threads free the space of deleted keys, as after `trim`. Call it after a flush.

        RocksDB does so by itself only for tens of megabytes or more. A short time to live makes it compact every file
        down to the last level.
        """
        self.postpone_compactions(False)
        self._reclaim_count += 1
        try:
            for pause_seconds, ttl_seconds in ((2, 1), (RECLAIM_SECONDS, _DEFAULT_TTL_SECONDS)):
                await asyncio.sleep(pause_seconds)  # RocksDB compares whole seconds, and only when something changes
                self._set_option("ttl", str(ttl_seconds))
        finally:
            self._reclaim_count -= 1

    def close(self) -> None:
        """Close the database, and interrupt its compactions. Raises NodeFatal."""
        if self.is_compacting:
            self.database.cancel_all_background(True)
            for thread in self._compactions:
                thread.join()
        try:
            self.database.close()
        except Exception as error:  # an earlier error of a background thread
            if not str(error).startswith("Shutdown in progress"):
                raise failure(self._path, error) from error
