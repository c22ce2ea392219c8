"""A node that counts the rows and index entries that statements read.

Run it with `python -m tests.frontend.sql.counting_node`. The counter is a 64-bit integer in a memory-mapped file, whose
path is in the environment variable TEST_ROWS_READ.
"""

from __future__ import annotations

import math
import mmap
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest

from deploy.tools.cli import main as cli
from frontend.session.state import runner
from frontend.transaction.transaction import Transaction


def counter(path: Path) -> memoryview:
    """Map the counter file into memory and return a memoryview whose element 0 is the counter."""
    with path.open("r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), 8)).cast("q")


class _CountedScan:
    def __init__(self, scan: Any, count: memoryview) -> None:
        self._scan = scan
        self._count = count

    @property
    def done(self) -> bool:
        return bool(self._scan.done)

    def _counted(self, fetch: Callable[..., Iterable[Any]], arguments: tuple[Any, ...]) -> list[Any]:
        before = self._count[0]  # a column scan may fetch from a row scan: do not count rows twice
        rows = list(fetch(*arguments))
        self._count[0] = before + len(rows)
        return rows

    def fetch(self, *arguments: Any) -> list[Any]:
        return self._counted(self._scan.fetch, arguments)


def main() -> None:
    """Patch the read methods of `Transaction` to count rows, then run the CLI."""
    count = counter(Path(os.environ["TEST_ROWS_READ"]))

    def one(read: Callable[..., Any]) -> Callable[..., Any]:
        def counted(*arguments: Any) -> Any:
            count[0] += 1
            return read(*arguments)

        return counted

    def each(read: Callable[..., Any]) -> Callable[..., Any]:
        def counted(*arguments: Any) -> Iterator[Any]:
            for value in read(*arguments):
                count[0] += 1
                yield value

        return counted

    def scan(begin: Callable[..., Any]) -> Callable[..., Any]:
        return lambda *arguments, **options: _CountedScan(begin(*arguments, **options), count)

    patch = pytest.MonkeyPatch()
    for name, wrap in {
        "get": one,
        "get_joined": one,
        "peek_each": each,
        "peek_range": scan,
        "scan_columns": scan,
    }.items():
        patch.setattr(Transaction, name, wrap(getattr(Transaction, name)))
    # cached ranges would not be counted
    patch.setattr(Transaction, "scan_joined", Transaction.scan)
    # at a gateway, the rows that storage nodes reject or merge would not be counted
    patch.setattr(Transaction, "_storage_nodes", lambda *_: None)
    # on a slow machine, a statement would restart and be counted twice
    patch.setattr(runner, "SHORT_SECONDS", math.inf)
    cli.main()


if __name__ == "__main__":
    main()
