"""Interfaces through which the binder and plans use virtual relations, whose rows are generated on demand.

`frontend.sql.system_catalog` implements them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from storage.catalog.objects import Sequence as SequenceRecord


class Condition(NamedTuple):
    """A condition pushed down to a virtual relation to save it work. Non-matching rows may still be returned.

    Attributes:
        position: 0-based index of the column.
        operator: <, <=, > or >= with one value, or "in" with any number of values.
        values: The values to compare with. They need not have the column's exact type, since there are several integer
            and string types.
    """

    position: int
    operator: str
    values: Sequence[Any]


class VirtualScanRequest(NamedTuple):
    """The parameters of one scan of a virtual relation.

    Attributes:
        columns: Indexes of the columns that the statement uses. The values of other columns are ignored.
        is_reversed: True to return the rows in the reverse of the relation's natural order.
        reader: The `frontend.transaction.visibility.Reader` of what the statement sees, or None outside a plan.
    """

    conditions: Sequence[Condition]
    columns: frozenset[int]
    is_reversed: bool
    reader: Any = None


class VirtualRelation(Protocol):
    """A relation of pg_catalog, information_schema or sys, whose rows are generated on demand."""

    @property
    def oid(self) -> int: ...

    @property
    def schema(self) -> str: ...

    @property
    def name(self) -> str: ...

    @property
    def columns(self) -> Sequence[tuple[str, int, int]]:
        """Return (name, type OID, typmod) for each column, in order. Attribute numbers start at 1."""

    @property
    def is_table(self) -> bool:
        """Check whether the relation is a table in PostgreSQL, with system columns, and not a view."""

    @property
    def lookup_keys(self) -> Collection[int]:
        """Return the indexes of the columns by which `lookup` finds rows without generating all of them."""

    @property
    def process_key(self) -> int:
        """Return the index of the column with a process ID if `lookup` by it can spare asking other nodes, or -1."""

    @property
    def conditioned(self) -> frozenset[int]:
        """Return the indexes of the columns for which the relation accepts pushed-down conditions.

        If there are any, the relation is read with `batches`, and otherwise with `rows`.
        """

    @property
    def order(self) -> int:
        """Return the index of the column by which `batches` orders the rows, or -1 if there is none."""

    def rows(self, context: Context) -> Iterable[tuple[Any, ...]]:
        """Return the rows as the session currently sees them, with one value per declared column."""

    @property
    def is_indexed(self) -> bool:
        """Check whether `lookup` is cheaper than generating all rows."""

    def lookup(self, position: int, value: Any, context: Context) -> Iterable[tuple[Any, ...]]:
        """Return the rows whose column at `position` (0-based) equals `value`. NULL matches no row."""

    def lookup_any(self, position: int, values: list[Any] | None, context: Context) -> Iterable[tuple[Any, ...]]:
        """Return the rows whose column at `position` equals any element of an array, each row once."""

    def batches(self, context: Context, reading: VirtualScanRequest) -> Iterable[list[tuple[Any, ...]]]:
        """Yield the rows in batches, for a relation that is too large to generate in one step.

        A batch, possibly empty, is yielded after every few milliseconds of work.
        """


class SystemRelations(Protocol):
    """The registry of virtual relations (`frontend.sql.system_catalog`)."""

    def find(self, schema: str, name: str) -> VirtualRelation | None:
        """Return the virtual relation with this schema and name, or None if there is none."""

    def sequence_relation(self, schema: str, sequence: SequenceRecord) -> VirtualRelation:
        """Return the relation that is scanned when a sequence is named in FROM."""


class NoSystemRelations:
    """An empty registry, for tests and for expressions that cannot refer to relations."""

    def find(self, schema: str, name: str) -> VirtualRelation | None:
        """Return None, because the registry is empty."""
        return None

    def sequence_relation(self, schema: str, sequence: SequenceRecord) -> VirtualRelation:
        """Raise LookupError, because the registry is empty."""
        raise LookupError(sequence.name)
