"""What one execution of a compiled plan carries, and how it gives way to others.

    session ──creates──▶ ExecutionState ──▶ CompiledPlan.run(state)  ──yields──▶  [row, row, …]   rows for the client
                                                                              []            a yield: nothing yet
                                                                              Sleep(s)      wait that long, then go on

The generator yields at least every millisecond or so of work, whatever it is doing; between two yields the session looks
at cancel requests and timeouts and lets other sessions run. Memory is accounted where rows are kept (sorts, hash tables,
materialised inputs): `keep` estimates the bytes of a growing collection from its newest element, so that counting costs nothing
a row, and says when it has to go on on disk (`spilling`). What can be in memory only, as the arrays of array_agg, has a limit of its own (`hold`).
"""

from __future__ import annotations

from collections.abc import Sequence
from sys import getsizeof
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError
from frontend.sql.executor.temporary_files import TemporaryFiles
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.transaction.transaction import Transaction
    from frontend.transaction.visibility import Reader

WORK_BYTES_MAX = 64 << 20
HELD_BYTES_MAX = 512 << 20
"""Of the values that an operator can have in memory only: 53200 above."""

ELEMENT_BYTES = 64  # a dictionary slot or list slot and what the allocator adds


class Sleep:
    """Yielded in place of a batch: the session waits `seconds` without blocking anybody, then goes on."""

    __slots__ = ("seconds",)

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds


Batch = list[tuple[Any, ...]]


class ExecutionState:
    """One execution of one plan.

    Attributes:
        transaction: what the plan writes to, and what its constraints are checked against.
        cursor_view: the transaction as it was when a cursor or portal began, if other statements may run between its rows.
        reader: what all scans of the plan read; the plan sets it when it begins (`frontend.transaction.visibility`).
        parameters: decoded values of $1…$n, in order.
        context: what expressions may ask of the session.
        processed: rows inserted, updated or deleted by the statement proper (for the command tag); for SELECT the session
            counts what it gets.
        frame: the plan's own slots (materialised WITH queries, memoised subqueries); made by the plan.
        work_bytes_max: what an operator keeps in memory before it goes on on disk (work_mem).
        hash_bytes_max: the same for what is hashed (work_mem times hash_mem_multiplier).
        files: where it goes on.
        deferred: deferrable foreign-key checks to do at COMMIT (see foreign_keys.check_deferred); shared by all statements
            of a transaction, the session passes the same list each time.
        constraints_deferred: names/OIDs state of SET CONSTRAINTS: constraint OID → deferred; None key: ALL.
    """

    __slots__ = (
        "constraints_deferred", "context", "cursor_view", "deferred", "files", "frame", "hash_bytes_max", "instruments", "parameters", "processed", "reader",
        "transaction", "work_bytes_max", "_kept",
    )  # fmt: skip

    def __init__(
        self,
        transaction: Transaction,
        parameters: Sequence[Any],
        context: Context,
        *,
        work_bytes_max: int = WORK_BYTES_MAX,
        hash_bytes_max: int = 0,
        files: TemporaryFiles | None = None,
        deferred: list[Any] | None = None,
        constraints_deferred: dict[int | None, bool] | None = None,
    ) -> None:
        self.transaction = transaction
        self.cursor_view: Reader | None = None
        self.reader: Reader | None = None
        self.parameters = parameters
        self.context = context
        self.processed = 0
        self.frame: list[Any] = []
        self.instruments: Any = None
        self.work_bytes_max = work_bytes_max
        self.hash_bytes_max = hash_bytes_max or work_bytes_max
        self.files = files or TemporaryFiles()
        self.deferred: list[Any] = [] if deferred is None else deferred
        self.constraints_deferred = constraints_deferred
        self._kept: dict[int, tuple[int, int]] = {}

    def keep(self, slot: int, count: int, newest: Any, hashed: bool = False) -> bool:
        """Account for a collection (identified by `slot`) that has now `count` elements like `newest` in memory; whether that is too much."""
        before, used = self._kept.get(slot, _NOTHING)
        if count == before:
            return False
        if count < before:  # it has begun anew
            before = used = 0
        used += (count - before) * (ELEMENT_BYTES + size_of(newest))
        is_full = used > (self.hash_bytes_max if hashed else self.work_bytes_max)
        if is_full and not ENABLED.spilling:
            hold(used)
            is_full = False
        self._kept[slot] = _NOTHING if is_full else (count, used)
        return is_full

    def forget_memory(self) -> None:
        """Another execution begins."""
        self._kept.clear()


_NOTHING = 0, 0


def hold(size: int) -> None:
    """An operator has so many bytes that can be in memory only. Raises SqlError: 53200, that is too much."""
    if size > HELD_BYTES_MAX:
        raise out_of_memory(size, HELD_BYTES_MAX)


_SAMPLE = 64


def size_of(value: Any, depth: int = 2) -> int:
    """Bytes of a row or a value, with what is in it; of long lists, the first elements stand for all."""
    if not isinstance(value, list | tuple) or not value:
        return getsizeof(value)
    sample = value[:_SAMPLE]
    inner = sum([getsizeof(item) for item in sample] if depth == 0 else [size_of(item, depth - 1) for item in sample])
    return getsizeof(value) + inner * len(value) // len(sample)


def out_of_memory(used: int, limit: int) -> SqlError:
    """53200: a statement holds more than it may."""
    return SqlError(
        "53200",
        "out of memory",
        detail=f"The statement holds about {used >> 20} MB of values; {limit >> 20} MB are allowed.",
    )
