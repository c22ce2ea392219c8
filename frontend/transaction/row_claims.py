"""Row claims: how the processes of a single node find out, without a message, that no other one locks a row.

    row key ──hash──▶ two words of shared memory for each process: "any lock" and "more than KEY SHARE"

A word is `CLAIMED`, or has a snapshot that includes the commits of the process's earlier locks. A process sets its own
words, passes a memory barrier, and reads the others' opposite words (`word ^ 1`). Of two processes with conflicting
requests, at least one therefore sees the other. A secondary process that sees a claim, or a snapshot that it lacks,
asks the lock manager. The manager claims the rows in its table, so no request overtakes a queue. If it sees a claim, it
has the locks behind it reported (`frontend.services.locks.lease_table`). Equal hashes only cost those messages.

Each word has one writer and is stored atomically, and there is no latch. A process can thus die at any instruction.

Hot path: `RowClaims.try_claim` and `release`, with one system call per statement.
"""

from __future__ import annotations

import fcntl
import mmap
import os
from array import array
from collections.abc import Iterable, Set
from pathlib import Path
from zlib import crc32

import msgspec

from frontend.transaction.locks import KEY_SHARE
from journal.channel import Kind

WORDS = 1 << 18
"""The number of words of each process, a power of two."""

CLAIMED = (1 << 63) - 1


class Reported(msgspec.Struct, array_like=True):
    """Follows the reports for `REPORT`. The lock manager replies when it has handled all earlier messages."""

    words: list[int]


REPORT = Kind[list[int], None]("report claimed locks")
"""Asks for the locks that may conflict with these words of the lock manager."""
REPORTED = Kind[Reported, None]("claimed locks reported")


def words_of(key: bytes, request: int) -> tuple[int, ...]:
    """Return the words for a lock of this strength. One with flags counts as more than KEY SHARE."""
    word = crc32(key) & (WORDS - 2)
    return (word,) if request == KEY_SHARE else (word, word + 1)


class RowClaims:
    """One process's access to the claims. In a forked worker, it changes nothing.

    Args:
        file: Has `size_bytes` zeros at first.
        number: That of the process. The lock manager has 0.
    """

    def __init__(self, file: Path, number: int) -> None:
        self.number = number
        self._descriptor = os.open(file, os.O_RDWR)
        words = memoryview(mmap.mmap(self._descriptor, 0)).cast("q")
        self._all = [words[start : start + WORDS] for start in range(0, len(words), WORDS)]
        self._own, self._others = self._all[number], self._all[:number] + self._all[number + 1 :]
        self._counts: dict[int, int] = {}
        self._pid = os.getpid()

    @staticmethod
    def size_bytes(process_count: int) -> int:
        """Return the size that the file must have."""
        return 8 * WORDS * process_count

    def close(self) -> None:
        """Close the file. Only `release` may be called afterward."""
        os.close(self._descriptor)

    def claim(self, words: Iterable[int]) -> None:
        """Set words, until `release` has been called as often for each."""
        if os.getpid() == self._pid:
            for word in words:
                self._counts[word] = self._counts.get(word, 0) + 1
                self._own[word] = CLAIMED
            # Python has no memory barrier. The kernel serializes the lock calls on a file, so on any CPU the later of
            # two callers sees what the earlier has stored before. All ask for a shared lock, so none waits.
            fcntl.lockf(self._descriptor, fcntl.LOCK_SH)

    def try_claim(self, new: Set[int], checked: Set[int], snapshot: int) -> bool:
        """Claim `new` and return True, unless another process may have conflicted with `checked` after `snapshot`."""
        if new:
            self.claim(new)
        for other in self._others:
            for word in checked:
                if other[word ^ 1] > snapshot:
                    self.release(new, snapshot)
                    return False
        return True

    def release(self, words: Iterable[int], snapshot: int) -> None:
        """Undo `claim`. `snapshot` is this process's newest."""
        if os.getpid() == self._pid:
            for word in words:
                if count := self._counts.pop(word) - 1:
                    self._counts[word] = count
                else:
                    self._own[word] = snapshot

    def conflicts(self, number: int, word: int) -> bool:
        """Check whether a process has a claim that conflicts with this word."""
        return self._all[number][word ^ 1] == CLAIMED

    def clear(self, number: int, snapshot: int) -> None:
        """Release the claims of a process that has exited. `snapshot` includes its commits."""
        self._all[number][:] = memoryview(array("q", [snapshot]) * WORDS)
