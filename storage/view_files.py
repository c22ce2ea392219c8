"""The RocksDB database of a storage view: its options, flushes and compactions, whatever its keys mean."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path
from typing import Any

from rocksdict import (
    BlockBasedOptions,
    BottommostLevelCompaction,
    Cache,
    CompactOptions,
    DBCompressionType,
    Options,
    Rdict,
    WriteOptions,
)

from journal.errors import CorruptData
from storage.encoding.versions import failure

_DELETED_WINDOW = 4096
FLUSH_POLL_SECONDS = 0.02
RECLAIM_SECONDS = 10
_DEFAULT_TTL_SECONDS = 30 * 86_400
BLOCK_BYTES = 8 << 10
LEVEL0_FILES_MAX = 12  # level-0 files are not compacted yet, so every read consults all of them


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
    table = BlockBasedOptions()
    table.set_block_cache(block_cache)
    table.set_block_size(BLOCK_BYTES)
    table.set_cache_index_and_filter_blocks(False)
    options.set_block_based_table_factory(table)
    return options


class ViewFiles:
    """An open RocksDB database without a write-ahead log. Raises CorruptData if it cannot be opened.

    Attributes:
        database: The handle. It lacks the events that the storage view buffers (`StorageView.written_database`).
    """

    def __init__(self, path: Path, block_cache: Cache, write_buffer_bytes: int) -> None:
        self._path = path
        self._compaction: threading.Thread | None = None
        self.options = options = _options(block_cache, write_buffer_bytes)
        try:
            # Without `column_families`, an existing database is opened with the options in its own options file and an
            # 8 MiB cache.
            self.database: Any = Rdict(str(path), options, column_families={"default": options})
        except Exception as error:
            raise CorruptData(f"view {path} cannot be opened: {error}") from error
        write_options: Any = WriteOptions()
        write_options.disable_wal = True
        self.database.set_write_options(write_options)

    def rocksdb_property(self, name: str) -> int:
        """Return an integer property of RocksDB, or 0 if it is unavailable."""
        return int(self.database.property_int_value(name) or 0)

    @property
    def is_behind(self) -> bool:
        """Check whether RocksDB has a flush or compaction backlog, so that bulk writers should wait. Costs 2 µs."""
        files = int(self.database.property_value("rocksdb.num-files-at-level0") or 0)
        return files >= LEVEL0_FILES_MAX or self.rocksdb_property("rocksdb.num-immutable-mem-table") > 1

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

    async def compact(self) -> None:
        """Rewrite all flushed files without their deleted keys, in RocksDB's threads. `close` interrupts it.

        RocksDB does not report a failure: the old files then remain among its live files.
        """
        options = CompactOptions()
        options.set_bottommost_level_compaction(BottommostLevelCompaction.force())
        thread = threading.Thread(target=self.database.compact_range, args=(None, None, options), daemon=True)
        self._compaction = thread
        thread.start()
        while thread.is_alive():  # noqa: ASYNC110 - a future would not let `close` wait for the thread
            await asyncio.sleep(FLUSH_POLL_SECONDS)

    async def reclaim_space(self) -> None:
        """Make RocksDB's background threads free the space of deleted keys, as after `trim`. Call it after a flush.

        RocksDB does so by itself only for tens of megabytes or more. A short time to live makes it compact every file
        down to the last level.
        """
        for pause_seconds, ttl_seconds in ((2, 1), (RECLAIM_SECONDS, _DEFAULT_TTL_SECONDS)):
            await asyncio.sleep(pause_seconds)  # RocksDB compares whole seconds, and only when something changes
            try:
                self.database.set_options({"ttl": str(ttl_seconds)})
            except Exception as error:
                raise failure(self._path, error) from error

    def close(self) -> None:
        """Close the database, and interrupt `compact`. Raises NodeFatal."""
        if self._compaction is not None and self._compaction.is_alive():
            self.database.cancel_all_background(True)
            self._compaction.join()
        try:
            self.database.close()
        except Exception as error:  # an earlier error of a background thread
            if not str(error).startswith("Shutdown in progress"):
                raise failure(self._path, error) from error
