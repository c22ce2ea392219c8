"""Reads the RocksDB files of a storage view with their checksums, whether or not a node has them open.

The files are opened read-only, a few at a time and with a cache of their own, so no block that a node has cached hides
damage. Opening checks CURRENT and the MANIFEST, and the footer, index and filter of each table file. A scan of all keys
checks the other blocks, except for some that hold only deleted keys. Damage to the short list of a filter's blocks is
not reported, because RocksDB then works without that filter.

The owner may replace files meanwhile, and a disk may fail once. An error therefore counts only if it is repeated after
the files have been opened again.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec

from journal.errors import NodeFatal
from storage.encoding.versions import DamagedView, ViewUnavailable, is_corruption, is_read_error, read_options
from storage.view import META_KEY, Frontier
from storage.view_files import new_block_cache, open_read_only

STEP_SECONDS = 0.001
"""rocksdict holds the GIL, so the node's event loop may wait this long."""
OPEN_SECONDS_MAX = 20.0
"""How long files stay open at most. Their owner may have deleted them to free space, or for an erasure."""
SKIPPED_MAX = 5000
ATTEMPTS_MAX = 20
REPEATS_MIN = 3
RETRY_SECONDS = 0.02
_KEYS_PER_CHECK = 64
_CACHE_BYTES = 1 << 20
_KEY_BYTES = 96
_KEYS_END = 1 << 8 * _KEY_BYTES


def _number(key: bytes) -> int:
    """Map a key to a number, in the same order, so that a range of keys can be divided."""
    return int.from_bytes(key[:_KEY_BYTES].ljust(_KEY_BYTES, b"\0"))


def open_lazily(path: Path) -> closing[Any]:
    """Open a database read-only, but none of its table files yet. Raises rocksdict's plain Exception."""
    return closing(open_read_only(path, new_block_cache(_CACHE_BYTES), is_lazy=True))


def _failure(path: Path, error: Exception) -> NodeFatal:
    is_damage = is_corruption(error) or is_read_error(error)
    return (DamagedView if is_damage else ViewUnavailable)(f"view {path}: {error}")


def stored_frontier(path: Path) -> Frontier:
    """Return the frontier in the files of a closed storage view. Raises DamagedView or ViewUnavailable."""
    try:
        with open_lazily(path) as database:
            stored = database.get(META_KEY)
    except Exception as error:  # rocksdict raises plain Exception for all errors
        raise _failure(path, error) from error
    return msgspec.msgpack.decode(stored, type=Frontier) if stored else Frontier(0, 0)


def check_files(path: Path, may_open: Callable[[], bool] = lambda: True) -> Generator[None]:
    """Read all files of the database at `path`, and yield about every millisecond.

    Args:
        may_open: Opening waits until this returns True, because rocksdict then rewrites a small file of its own.

    Raises:
        DamagedView: A file is corrupt or missing, or reading it fails every time.
        ViewUnavailable: The files cannot be read for another reason, which says nothing about them.
    """
    scan, errors = _Scan(), list[str]()
    while not scan.is_finished:
        while not may_open():
            time.sleep(RETRY_SECONDS)
            yield
        began_at, deadline = scan.cursor, time.monotonic() + OPEN_SECONDS_MAX
        try:
            with open_lazily(path) as database:
                for _ in scan.steps(database):
                    yield
                    if time.monotonic() > deadline:
                        break
        except Exception as error:
            if type(error) is not Exception:  # which is what rocksdict raises
                raise
            errors = [*errors, str(error)] if scan.cursor == began_at else [str(error)]
            if errors.count(str(error)) >= REPEATS_MIN:
                raise _failure(path, error) from error
            if len(errors) >= ATTEMPTS_MAX:
                raise ViewUnavailable(f"view {path} changes too quickly to be read: {error}") from error
            time.sleep(RETRY_SECONDS)
            yield


class _Scan:
    """A scan of all keys, which can continue in another handle.

    One call into RocksDB would step over any number of deleted keys. The iterator therefore gives up after
    `SKIPPED_MAX`, and the scan then narrows the range that it asks for, until a range has fewer.
    """

    def __init__(self) -> None:
        self.cursor = b""
        self.is_finished = False
        self._width = _KEYS_END

    def steps(self, database: Any) -> Iterator[None]:
        """Advance the cursor to the end, and yield about every millisecond. Raises rocksdict's plain Exception."""
        while not self.is_finished:
            end = _number(self.cursor) + max(self._width, 1)
            high = end.to_bytes(_KEY_BYTES) if end < _KEYS_END else None  # it must outlive the iterator
            # It must fill the cache, or RocksDB would not read the blocks of the filters.
            options = read_options(skipped_max=SKIPPED_MAX if self._width else 0)
            if high is not None:
                options.set_iterate_upper_bound(high)
            iterator = database.iter(read_opt=options)
            try:
                yield from self._read(iterator)
                iterator.status()
            except Exception as error:
                if not str(error).startswith("Result incomplete"):
                    raise
                self._width = min(self._width, _KEYS_END) >> 4
            else:
                self.cursor, self.is_finished = high or b"", high is None
                self._width = max(self._width, 1) << 2
            finally:
                del iterator  # it would keep the database open
            yield

    def _read(self, iterator: Any) -> Iterator[None]:
        is_valid, advance = iterator.valid, iterator.next
        iterator.seek(self.cursor)
        deadline = time.monotonic() + STEP_SECONDS
        while is_valid():
            self.cursor = iterator.key()
            if time.monotonic() > deadline:
                yield
                deadline = time.monotonic() + STEP_SECONDS
            for _ in range(_KEYS_PER_CHECK):
                if not is_valid():
                    break
                advance()


def readable_pairs(database: Any, on_gap: Callable[[bytes, bytes], None]) -> Iterator[tuple[bytes, bytes]]:
    """Yield (stored key, value) for all keys of a damaged database that can be read, in order.

    Args:
        on_gap: Receives the last key before each unreadable range, or b"", and a key at which reading works again.
    """
    start = last = b""
    while True:
        iterator = database.iter()
        iterator.seek(start)
        while iterator.valid():
            last = iterator.key()
            yield last, iterator.value()
            iterator.next()
        if not _has_failed(iterator):
            return
        end = _next_readable(database, _number(max(start, last)))
        start = min(end, _KEYS_END - 1).to_bytes(_KEY_BYTES)
        on_gap(last, start)
        if end >= _KEYS_END:
            return


def _has_failed(iterator: Any) -> bool:
    try:
        iterator.status()
    except Exception as error:
        if not (is_corruption(error) or is_read_error(error)):
            raise ViewUnavailable(str(error)) from error
        return True
    return False


def _next_readable(database: Any, failed: int) -> int:
    """Return the number of the first key after `failed` from which a scan makes progress."""

    def fails(number: int) -> bool:
        if number >= _KEYS_END:
            return False
        iterator = database.iter()
        iterator.seek(number.to_bytes(_KEY_BYTES))
        return _has_failed(iterator)

    # The steps grow, so that the search does not jump over the sound keys between two damaged blocks.
    step = 1
    while fails(failed + step):
        failed, step = failed + step, 2 * step
    works = failed + step
    while works - failed > 1:
        middle = (failed + works) // 2
        failed, works = (middle, works) if fails(middle) else (failed, middle)
    return works
