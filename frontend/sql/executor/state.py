"""The state of one execution of a compiled plan, and the protocol by which it yields to other sessions.

    session ──creates──▶ ExecutionState ──▶ CompiledPlan.run(state) ──yields──▶ [row, …]   rows for the client
                                                                                []         no rows yet
                                                                                seconds    wait, then continue

The generator yields after about every millisecond of work, whatever it is doing. At each yield, the session checks for
cancel requests and timeouts, and lets other sessions run.

Memory is accounted for wherever rows are stored (sorts, hash tables, materialized inputs). `needs_spill` estimates the
size of a growing collection from its newest element, so there is no per-row cost, and reports when the collection must
spill to disk (`spilling`). Data that cannot spill, such as the arrays of array_agg, has a separate limit
(`check_memory_limit`).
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
"""Limit on an operator's data that cannot spill to disk. Exceeding it raises 53200."""

ELEMENT_BYTES = 64  # Overhead per element: a dict or list slot, plus allocator overhead.


Batch = list[tuple[Any, ...]]


class ExecutionState:
    """The mutable state of one execution of a plan.

    Attributes:
        transaction: The transaction that the plan writes to and checks constraints against.
        cursor_view: The transaction's state when a cursor or portal started, if other statements can run between
            fetches.
        reader: The reader for all scans, set by the plan when it starts (`frontend.transaction.visibility`).
        parameters: Decoded values of $1…$n, in order.
        context: The session information that expressions can use.
        processed: Rows inserted, updated or deleted by the top-level statement, for the command tag. For SELECT, the
            session counts the rows that it receives.
        frame: Slots that the plan creates for its own use (materialized WITH queries, memoized subqueries).
        captured: The `CapturedRows` of each scan of a virtual relation. Only `compile_cursor` sets it.
        events: An `EventQueue` that outlasts this execution, as that of COPY does, or None.
        work_bytes_max: Memory that an operator may use before it spills to disk (work_mem).
        hash_bytes_max: The same for hash tables (work_mem times hash_mem_multiplier).
        files: The temporary files to spill to.
        deferred: Deferred constraint checks to run at COMMIT (see `foreign_keys.check_deferred`). The session passes
            the same list to all statements of a transaction.
        constraints_deferred: The SET CONSTRAINTS state: whether each constraint OID is deferred. The key None means
            ALL.
    """

    __slots__ = (
        "_kept", "captured", "constraints_deferred", "context", "cursor_view", "deferred", "events", "files", "frame",
        "hash_bytes_max", "instruments", "parameters", "processed", "reader", "transaction", "work_bytes_max",
    )  # fmt: skip

    captured: list[Any]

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
        self.events: Any = None
        self.work_bytes_max = work_bytes_max
        self.hash_bytes_max = hash_bytes_max or work_bytes_max
        self.files = files or TemporaryFiles()
        self.deferred: list[Any] = [] if deferred is None else deferred
        self.constraints_deferred = constraints_deferred
        self._kept: dict[int, tuple[int, int]] = {}

    def needs_spill(self, slot: int, count: int, newest: Any, hashed: bool = False) -> bool:
        """Update a collection's estimated size, and return True if it exceeds the limit and must spill.

        Args:
            slot: The collection's memory accounting id.
            count: Number of elements now in memory.
            newest: An element that is typical of those added since the last call.
            hashed: Apply `hash_bytes_max` instead of `work_bytes_max`.
        """
        before, used = self._kept.get(slot, _NOTHING)
        if count == before:
            return False
        if count < before:  # The collection was reset.
            before = used = 0
        used += (count - before) * (ELEMENT_BYTES + size_of(newest))
        is_full = used > (self.hash_bytes_max if hashed else self.work_bytes_max)
        if is_full and not ENABLED.spilling:
            check_memory_limit(used)
            is_full = False
        self._kept[slot] = _NOTHING if is_full else (count, used)
        return is_full

    @property
    def kept_bytes(self) -> int:
        """Return the estimated memory of the collections that have not spilled."""
        return sum(used for _, used in self._kept.values())

    def forget_memory(self) -> None:
        """Reset the memory accounting for a new execution."""
        self._kept.clear()


_NOTHING = 0, 0


def check_memory_limit(size: int) -> None:
    """Raise 53200 if `size` bytes of data that cannot spill to disk exceed `HELD_BYTES_MAX`."""
    if size > HELD_BYTES_MAX:
        raise out_of_memory(size, HELD_BYTES_MAX)


_NESTED = list, tuple
_SAMPLE = 64


def size_of(value: Any, depth: int = 2) -> int:
    """Estimate the size in bytes of a row or value and its contents, sampling the start of long lists."""
    if not isinstance(value, _NESTED) or not value:
        return getsizeof(value)
    sample = value[:_SAMPLE]
    inner = sum(
        [size_of(item, depth - 1) if depth and isinstance(item, _NESTED) else getsizeof(item) for item in sample]
    )
    return getsizeof(value) + inner * len(value) // len(sample)


def out_of_memory(used: int, limit: int) -> SqlError:
    """Build the 53200 error for a statement that uses `used` bytes when `limit` bytes are allowed."""
    return SqlError(
        "53200",
        "out of memory",
        detail=f"The statement holds about {used >> 20} MB of values; {limit >> 20} MB are allowed.",
    )
