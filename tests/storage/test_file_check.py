"""`check_files` finds damage anywhere in a table file, and takes nothing else for damage.

Method: RocksDB databases with known keys are damaged, changed while they are read, or opened without descriptors.
"""

from __future__ import annotations

import hashlib
import os
import resource
from contextlib import closing, suppress
from pathlib import Path

import pytest

from storage import file_check
from storage.encoding.versions import DamagedView, ViewUnavailable
from storage.file_check import check_files, open_lazily, readable_pairs
from storage.view import StorageView
from storage.view_files import ViewFiles, new_block_cache


def key(number: int) -> bytes:
    return b"a long common prefix of keys" + number.to_bytes(8)


def opened(path: Path, count: int) -> closing[ViewFiles]:
    files = ViewFiles(path, new_block_cache(8 << 20), 16 << 20)
    for number in range(count):
        files.database.put(key(number), hashlib.sha256(key(number)).digest())
    files.flush(wait=True)
    return closing(files)


def flip(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1]), offset)


@pytest.fixture(autouse=True)
def without_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_check, "RETRY_SECONDS", 0)


def test_a_flipped_bit_is_found_in_each_part_of_a_cached_file(tmp_path: Path) -> None:
    with opened(tmp_path, 2000) as files:
        assert len(list(files.database.keys())) == 2000
        [path] = tmp_path.glob("*.sst")
        size, missed = path.stat().st_size, []
        for offset in [*range(0, size, 9000), *range(size - 5000, size, 150)]:  # filter, index, properties and footer
            flip(path, offset)
            with suppress(DamagedView):
                list(check_files(tmp_path))
                missed.append(offset)
                with open_lazily(tmp_path) as database:
                    assert all(database.get(key(number)) for number in range(2000))
            flip(path, offset)
        assert len(missed) <= 1  # the list of the filter's blocks
        list(check_files(tmp_path))


def test_many_deleted_keys_are_read_in_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_check, "SKIPPED_MAX", 50)
    monkeypatch.setattr(file_check, "STEP_SECONDS", 1000)
    with opened(tmp_path, 3000) as files:
        [path] = tmp_path.glob("*.sst")
        files.postpone_compactions(True)
        for number in range(1, 2999):
            files.database.delete(key(number))
        files.flush(wait=True)
        assert 3000 / 50 < len(list(check_files(tmp_path))) < 3000
        flip(path, path.stat().st_size // 2)
        with pytest.raises(DamagedView):
            list(check_files(tmp_path))


def test_files_that_are_replaced_meanwhile_are_not_damaged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_check, "STEP_SECONDS", 0)
    with opened(tmp_path, 0) as files:
        for number in range(30 * 70):  # more files than are open at a time
            files.database.put(key(number), b"value")
            if number % 70 == 69:
                files.flush(wait=True)
        before, steps = set(tmp_path.glob("*.sst")), check_files(tmp_path)
        next(steps)
        for number in range(30 * 70):
            files.database.put(key(number), b"other")
        files.database.compact_range(None, None)
        assert len(before - set(tmp_path.glob("*.sst"))) > 20
        list(steps)


def test_a_lack_of_descriptors_is_not_damage(tmp_path: Path) -> None:
    with opened(tmp_path, 10):
        pass
    limits, failure_count = resource.getrlimit(resource.RLIMIT_NOFILE), 0
    os.close(lowest := os.open(os.devnull, os.O_RDONLY))
    for limit in range(lowest, lowest + 8):  # RocksDB fails at another file each time
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limits[1]))
        try:
            ViewFiles(tmp_path, new_block_cache(1 << 20), 1 << 20).close()
        except ViewUnavailable:
            failure_count += 1
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert failure_count
    with closing(StorageView(tmp_path)) as view:
        assert view.files.database.get(key(9))


def test_only_the_keys_of_damaged_blocks_are_unreadable(tmp_path: Path) -> None:
    with opened(tmp_path, 3000):
        [path] = tmp_path.glob("*.sst")
    for share in (4, 2):
        flip(path, path.stat().st_size // share)
    gaps: list[tuple[bytes, bytes]] = []
    with open_lazily(tmp_path) as database:
        found = {stored for stored, _ in readable_pairs(database, lambda low, high: gaps.append((low, high)))}
    lost = set(map(key, range(3000))) - found
    assert len(gaps) == 2
    assert 0 < len(lost) <= 2 * 8192 / 32
    assert all(any(low < each < high for low, high in gaps) for each in lost)
