"""A private RocksDB database for data of one transaction that do not fit in memory. It never survives a restart."""

from __future__ import annotations

import os
import shutil
import weakref
from collections.abc import Callable
from pathlib import Path
from threading import Thread
from typing import IO, Any

from rocksdict import Cache, DBCompactionStyle, DBCompressionType, Options, Rdict, WriteOptions

from storage.encoding.key_filter import KeyFilter
from storage.encoding.table_files import table_options
from storage.fork_pin import ForkPin

_BLOCK_BYTES = 4 << 10
_NEVER = 1 << 30
_RUNS_MAX = 10
_FILTER_BYTES_MAX = 8 << 20


class SpillDatabase:
    """The database and the lifetime of its files, which are deleted by `close` or when the object is freed.

    Args:
        path: A directory that is used for nothing else.
        buffer_bytes: The size of each memtable, and of the block cache.

    Attributes:
        require_room: Raises OSError if the disk is too full for more keys.
    """

    def __init__(self, path: Path, buffer_bytes: int) -> None:
        options = Options(raw_mode=True)
        options.create_if_missing(True)
        options.set_write_buffer_size(buffer_bytes)
        options.set_max_write_buffer_number(4)
        options.set_memtable_prefix_bloom_ratio(0.02)  # most lookups are for new keys
        options.set_memtable_whole_key_filtering(True)
        options.set_max_open_files(-1)
        options.set_compression_type(DBCompressionType.lz4())
        # The default cache has locks, which a compaction could hold during a fork.
        blocks = Cache.new_hyper_clock_cache(buffer_bytes, _BLOCK_BYTES)
        options.set_block_based_table_factory(table_options(blocks, _BLOCK_BYTES))
        # Every file spans all tables and indexes, so leveled compaction would rewrite everything for every four files.
        options.set_compaction_style(DBCompactionStyle.universal())
        options.set_level_zero_file_num_compaction_trigger(_RUNS_MAX)
        # Never stall writes for compaction. Reads tolerate the additional files.
        options.set_level_zero_slowdown_writes_trigger(_NEVER)
        options.set_level_zero_stop_writes_trigger(_NEVER)
        self._database: Any = Rdict(str(path), options)

        unlogged: Any = WriteOptions()
        unlogged.disable_wal = True
        self._database.set_write_options(unlogged)
        self._filter = KeyFilter(min(buffer_bytes, _FILTER_BYTES_MAX))  # A subclass adds every key that it stores.
        self.require_room: Callable[[], None] = lambda: None

        self._files: list[IO[bytes]] = []  # those of a subclass, which are closed with the database
        self._finalizer = weakref.finalize(self, _remove, self._database, self._files, path, os.getpid())
        self._finalizer.atexit = False  # the next startup deletes leftover files

    def _write(self, batch: Any) -> None:
        try:
            self._database.write(batch)
        except Exception as error:  # rocksdict raises plain Exception for all errors
            raise OSError(str(error)) from error

    def prepare_fork(self) -> ForkPin:
        """Pin the current RocksDB state. Call it immediately before a fork."""
        return ForkPin(self._database)

    @property
    def is_open(self) -> bool:
        """Check whether the files still exist. A reader may hold this object after it has been closed."""
        return self._finalizer.alive

    def close(self) -> None:
        """Close the database and delete its files in a background thread."""
        self._finalizer()


def _remove(database: Any, files: list[IO[bytes]], path: Path, process: int) -> None:
    """Delete the spill files of a finished transaction. Does nothing in a forked worker."""
    if os.getpid() == process:
        # RocksDB flushes its memtables on close, which would block
        Thread(target=_close, args=(database, files, path)).start()


def _close(database: Any, files: list[IO[bytes]], path: Path) -> None:
    for file in files:
        file.close()
    database.close()
    shutil.rmtree(path, ignore_errors=True)
