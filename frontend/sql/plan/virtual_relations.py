"""Relations whose rows are made when asked for, as the binder and the plans know them; `frontend.sql.system_catalog` has them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from storage.catalog.objects import Sequence as SequenceRecord


class Condition(NamedTuple):
    """What a statement asks of a column, as far as it can spare a relation work: rows that do not meet it may come all the same.

    Attributes:
        position: of the column, from 0.
        operator: <, <=, > or >= with one value; "in" with any number.
        values: not one of them is the column's own type's for sure: of integers and strings there are several.
    """

    position: int
    operator: str
    values: Sequence[Any]


class Reading(NamedTuple):
    """How a statement reads a relation.

    Attributes:
        columns: positions of those that it looks at; the others' values do not matter.
        is_reversed: the last rows first, in the relation's own order.
    """

    conditions: Sequence[Condition]
    columns: frozenset[int]
    is_reversed: bool


class VirtualRelation(Protocol):
    """A relation whose rows are made when asked for: pg_catalog, information_schema, sys."""

    @property
    def oid(self) -> int: ...

    @property
    def schema(self) -> str: ...

    @property
    def name(self) -> str: ...

    @property
    def columns(self) -> Sequence[tuple[str, int, int]]:
        """(name, type OID, typmod) in order; attribute numbers count from 1."""

    @property
    def is_table(self) -> bool:
        """Whether it is a table in PostgreSQL, and so has system columns; the others are views."""

    @property
    def lookup_keys(self) -> Collection[int]:
        """Positions of the columns by which `lookup` finds rows without computing all of them."""

    @property
    def conditioned(self) -> frozenset[int]:
        """Positions of the columns of which it wants to know the conditions; its rows come from `batches`. Nothing: they come from `rows`."""

    @property
    def order(self) -> int:
        """Position of the column in whose order `batches` gives the rows, or in reverse; -1: there is none."""

    def rows(self, context: Context) -> Iterable[tuple[Any, ...]]:
        """The rows as the session sees them now, one value a declared column."""

    @property
    def is_indexed(self) -> bool:
        """Whether `lookup` costs less than all rows."""

    def lookup(self, position: int, value: Any, context: Context) -> Iterable[tuple[Any, ...]]:
        """The rows whose column at `position` (from 0) equals `value`; NULL equals nothing."""

    def lookup_any(self, position: int, values: list[Any] | None, context: Context) -> Iterable[tuple[Any, ...]]:
        """Return the rows whose column at `position` equals any element of an array, each row once."""

    def batches(self, context: Context, reading: Reading) -> Iterable[list[tuple[Any, ...]]]:
        """The same for a relation that is too long to be read whole: after some milliseconds' work there is a batch, though it be empty."""


class SystemRelations(Protocol):
    """The registry of virtual relations (`frontend.sql.system_catalog`)."""

    def find(self, schema: str, name: str) -> VirtualRelation | None:
        """The virtual relation of this schema and name, or None."""

    def sequence_relation(self, schema: str, sequence: SequenceRecord) -> VirtualRelation:
        """What FROM reads when it names a sequence."""


class NoSystemRelations:
    """A registry without relations, for tests and for expressions that cannot name any."""

    def find(self, schema: str, name: str) -> VirtualRelation | None:
        """Always None."""
        return None

    def sequence_relation(self, schema: str, sequence: SequenceRecord) -> VirtualRelation:
        """There are none."""
        raise LookupError(sequence.name)
