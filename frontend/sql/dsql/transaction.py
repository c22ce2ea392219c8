"""A transaction with DSQL's limits on rows, sizes, age and DDL.

Every write of every statement passes through `put` or `put_new`, so this subclass sees those of inline plans, COPY,
foreign key actions and forked workers alike, and the other profiles pay nothing for it.
"""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import NamedTuple

from frontend.sql.binder.types import Types
from frontend.sql.dsql import rules
from frontend.transaction.transaction import Transaction
from frontend.transaction.write_buffer import UNIQUE_PUT, Write
from storage.catalog.catalog import Catalog
from storage.catalog.objects import FIRST_USER_STORAGE_ID, Table
from storage.encoding.keys import PREFIX_LENGTH, prefix
from storage.encoding.rows import table_decoder

_USER_KEYS = prefix(FIRST_USER_STORAGE_ID, 0)
_ROWS = bytes(2)
"""The index ID in row keys."""

_SMALL_ROW_BYTES = min(rule.maximum for rule in rules.VALUE_BYTES.values())
"""No value in a row of this size can exceed its limit."""

clock: Callable[[], float] = monotonic
"""The clock for the ages of transactions and connections, in seconds. Tests replace it."""


class Progress(NamedTuple):
    """What a transaction has done toward DSQL's limits, which ROLLBACK TO takes back."""

    catalog: Catalog
    row_count: int = 0
    has_ddl: bool = False
    has_dml: bool = False
    written_bytes: int = 0


class StrictTransaction(Transaction):
    """A `Transaction` that fails where one of DSQL would. The session calls `start` before using it.

    Attributes:
        row_count: Rows inserted, updated or deleted so far. A row counts each time that it is changed.
        has_ddl: A DDL statement has finished in this transaction.
        has_dml: A statement that can write or lock rows has started, whether or not it found any.
    """

    __slots__ = ("_began", "_before", "_catalog", "_initial", "_undone_bytes", "has_ddl", "has_dml", "row_count")

    is_strict = True
    TRANSFERRED = ("row_count", "has_dml")

    def start(self, catalog: Catalog, age_seconds: float) -> None:
        """Set the catalog of the snapshot, and the time that has passed since BEGIN."""
        self._began = clock() - age_seconds
        self._initial = Progress(catalog)
        self.restore(None)

    def progress(self) -> Progress:
        """Return the state for a savepoint."""
        return Progress(self._catalog, self.row_count, self.has_ddl, self.has_dml, self._written_bytes)

    def restore(self, progress: Progress | None) -> None:
        """Return to the state of a savepoint. None stands for one that precedes the transaction's first statement."""
        self._catalog, self.row_count, self.has_ddl, self.has_dml, written_bytes = progress or self._initial
        self._undone_bytes = self.buffer.bytes - written_bytes  # The buffer goes on counting what was rolled back.
        self._before = (self.row_count, self.has_ddl)

    @property
    def _written_bytes(self) -> int:
        return self.buffer.bytes - self._undone_bytes

    def begin_statement(self) -> None:
        super().begin_statement()
        self._before = (self.row_count, self.has_ddl)

    def undo_statement(self) -> None:
        super().undo_statement()
        self.row_count, self.has_ddl = self._before

    def begin_ddl(self) -> None:
        """Raise 0A000 if the transaction has already run DDL or DML."""
        if self.has_ddl:
            raise rules.SECOND_DDL.error()
        if self.has_dml:
            raise rules.DDL_WITH_DML.error()

    def end_ddl(self, catalog: Catalog, *, is_trial: bool) -> None:
        """Note that DDL has produced `catalog`. After a trial, any statement may follow, also on the new tables."""
        self._catalog = catalog
        self.has_ddl = not is_trial

    def begin_dml(self) -> None:
        if self.has_ddl:
            raise rules.DDL_WITH_DML.error()
        self.has_dml = True

    def lock_row(self, key: bytes, strength: int, wait: str, relation: str, is_clause: bool = True) -> bool:
        """Ignore NOWAIT and SKIP LOCKED. DSQL has no locks, so two transactions get the row and one fails at COMMIT."""
        return super().lock_row(key, strength, "block", relation, is_clause)

    def depend(self, relations: tuple[tuple[int, int], ...]) -> None:
        if relations:  # DSQL cannot read at an old snapshot either
            self._check_age()
        super().depend(relations)

    def put(self, key: bytes, value: bytes, kind: int, is_private: bool = False) -> None:
        self._check_write(key, value, kind)
        super().put(key, value, kind, is_private)

    def put_new(self, entries: dict[bytes, Write], *, is_private: bool = False) -> None:
        for key, (value, kind) in entries.items():
            self._check_write(key, value, kind)
        super().put_new(entries, is_private=is_private)

    def put_private(self, writes: list[tuple[bytes, bytes, int]]) -> None:
        """Buffer the writes with `put_new`, and never in the write-only buffer, where they would not be checked."""
        self.put_new({key: (value, kind) for key, value, kind in writes}, is_private=True)

    def check_commit(self) -> None:
        self._check_age()
        size = self._written_bytes + rules.WRITE_OVERHEAD_BYTES * len(self.writes)
        if size > rules.TRANSACTION_BYTES.maximum and not self.has_ddl:
            raise rules.TRANSACTION_BYTES.error(detail=f"Current transaction size {size / rules.MIB:.2f}mb > 10mb")

    def _check_age(self) -> None:
        age = clock() - self._began
        if age > rules.TRANSACTION_SECONDS.maximum:
            raise rules.TRANSACTION_SECONDS.error(detail=f"Current transaction age {age:.0f}s exceeds 300s")

    def _check_write(self, key: bytes, value: bytes, kind: int) -> None:
        if key < _USER_KEYS:
            return
        # A unique entry holds the primary key in its value. The terminator of one text column is free.
        key_bytes = len(key) - PREFIX_LENGTH - 1 + (len(value) if kind == UNIQUE_PUT else 0)
        if value and key_bytes > rules.KEY_BYTES.maximum:
            raise rules.KEY_BYTES.error()
        if key[4:6] != _ROWS or not self.has_dml:  # the rows that DDL rewrites do not count
            return
        self.row_count += 1
        if self.row_count > rules.ROWS.maximum:
            raise rules.ROWS.error()
        if len(value) > _SMALL_ROW_BYTES:
            self._check_values(int.from_bytes(key[:4], "big"), value)

    def _check_values(self, storage_id: int, row: bytes) -> None:
        objects, types = self._catalog.objects.values(), Types(self._catalog)
        table = next(item for item in objects if isinstance(item, Table) and item.storage == storage_id)
        for column, value in zip(table.columns, table_decoder(table.columns)(row), strict=True):
            if column.dropped or not isinstance(value, str | bytes):
                continue
            rule = rules.VALUE_BYTES.get(types.fact(types.base(column.type)[0]).name)
            if rule is not None and len(value.encode() if isinstance(value, str) else value) > rule.maximum:
                raise rule.error()
        if len(row) > rules.ROW_BYTES.maximum:
            raise rules.ROW_BYTES.error()
