"""The functions of PostgreSQL 18 with which `pg_dump --statistics` restores the planner's statistics.

A wrong argument that identifies the object is an error. Any other gives a warning and the result false, and the rest is
stored. What the planner has no use for is checked and then left out: page counts, the statistics of whole inheritance
trees, of array elements and of range bounds. The functions write rows, so they run like user-defined routines.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from frontend.access.privileges import denied, object_kind
from frontend.builtin.registry import scalar
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.sql.binder.scopes import SYSTEM_COLUMNS
from frontend.sql.functions.text_output import types_for
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.relations import key_column_name
from frontend.types import oids
from frontend.types.registry import format_type, type_by_oid
from storage.catalog.objects import Column, Index, KeyPart, Table

Arguments = dict[str, Any]

_TEXT, _REAL, _REALS = oids.TEXT, oids.FLOAT4, 1021  # real[]
_RELATION_ARGUMENTS = {
    "schemaname": _TEXT, "relname": _TEXT, "relpages": oids.INT4, "reltuples": _REAL, "relallvisible": oids.INT4,
    "relallfrozen": oids.INT4,
}  # fmt: skip
_COLUMN_ARGUMENTS = {
    "schemaname": _TEXT, "relname": _TEXT, "attname": _TEXT, "attnum": oids.INT2, "inherited": oids.BOOL,
    "null_frac": _REAL, "avg_width": oids.INT4, "n_distinct": _REAL, "most_common_vals": _TEXT,
    "most_common_freqs": _REALS, "histogram_bounds": _TEXT, "correlation": _REAL, "most_common_elems": _TEXT,
    "most_common_elem_freqs": _REALS, "elem_count_histogram": _REALS, "range_length_histogram": _TEXT,
    "range_empty_frac": _REAL, "range_bounds_histogram": _TEXT,
}  # fmt: skip
_PAIRS = (
    ("most_common_vals", "most_common_freqs"),
    ("most_common_elems", "most_common_elem_freqs"),
    ("range_length_histogram", "range_empty_frac"),
)
_COUNT_MAX = 2.0**62
_LIMITS = {
    "reltuples": (-1.0, _COUNT_MAX), "null_frac": (0.0, 1.0), "avg_width": (0, math.inf),
    "n_distinct": (-1.0, _COUNT_MAX), "correlation": (-1.0, 1.0), "most_common_freqs": (0.0, 1.0),
}  # fmt: skip
"""The ranges outside of which the planner's estimates would be meaningless. PostgreSQL checks only the first."""


class Writer(Protocol):
    """`frontend.sql.planner.statistics_import` describes the methods."""

    def set_rows(self, count: int) -> None: ...
    def set_column(self, target: Column | KeyPart, given: Mapping[str, Any] | None) -> None: ...


class Session(Protocol):
    """What one call needs from its session."""

    context: Context

    def statistics(self, command: str, table: Table) -> Writer: ...


class _Call:
    """The arguments of one call.

    Attributes:
        given: The arguments that are not NULL and have caused no warning, by name.
        is_complete: No argument has caused a warning.
    """

    def __init__(self, context: Context, given: Arguments) -> None:
        self.context, self.given, self.is_complete = context, given, True

    def read_pairs(self, known: Mapping[str, int], arguments: Sequence[Any], types: Sequence[int]) -> None:
        """Add the arguments that are written as name, value, name, value. `known` has the type of each name."""
        if len(arguments) % 2:
            hint = "Provide an even number of variadic arguments that can be divided into pairs."
            raise SqlError("22023", "variadic arguments must be name/value pairs", hint=hint)

        # A NULL value counts as absent. The version says which release wrote the dump, and does not matter.
        types = [_TEXT if each == oids.UNKNOWN else each for each in types_for(arguments, tuple(types))]
        for place in range(0, len(arguments), 2):
            name, value, value_type = arguments[place], arguments[place + 1], types[place + 1]
            if name is None or types[place] != _TEXT:
                raise SqlError("22023", f"name at variadic position {place + 1} must be a text that is not null")
            if value is None or (name := name.lower()) == "version":
                continue
            if name not in known:
                self.reject(f'unrecognized argument name: "{name}"', name, sqlstate="01000")
            elif value_type != known[name]:
                found, wanted = [format_type(each, None) for each in (value_type, known[name])]
                self.reject(f'argument "{name}" has type {found}, expected type {wanted}', name, sqlstate="01000")
            elif name in _LIMITS and not _is_within(value, *_LIMITS[name]):
                self.reject(f'argument "{name}" is out of range', name)
            else:
                self.given[name] = value

    def reject(self, message: str, *names: str, sqlstate: str = "22023") -> None:
        """Send a warning, and forget the arguments that it concerns."""
        self.context.notice(sqlstate, message, severity="WARNING")
        self.is_complete = False
        for name in names:
            self.given.pop(name, None)

    def required(self, name: str) -> Any:
        """Return an argument. Raise 22023 if it is missing or NULL."""
        if self.given.get(name) is None:
            raise SqlError("22023", f'argument "{name}" must not be null')
        return self.given[name]

    def relation(self) -> tuple[Table, Table | Index]:
        """Return (table, the named table or index). Raise 42501 without MAINTAIN, unless the role owns the database."""
        catalog, principal = self.context.catalog, self.context.principal
        schema_name, name = self.required("schemaname"), self.required("relname")
        if registry.find(schema_name, name) is not None:
            raise unsupported("changing the statistics of a system relation")
        schema = catalog.schema(schema_name)
        if schema is None and schema_name not in registry.SYSTEM_SCHEMAS:
            raise SqlError("3F000", f'schema "{schema_name}" does not exist')
        if schema is not None:
            principal.require_schema(schema, "U")
        found = None if schema is None else catalog.relation(schema.oid, name)
        if found is None:
            raise SqlError("42P01", f'relation "{schema_name}.{name}" does not exist')
        if not isinstance(found, Table | Index):
            detail = f"This operation is not supported for {found.kind_name}s."
            raise SqlError("42809", f'cannot modify statistics for relation "{name}"', detail=detail)
        table = catalog.table(found.table) if isinstance(found, Index) else found
        if not (principal.may_maintain(table) or principal.owns(catalog.database)):
            raise denied(object_kind(table), table.name)
        return table, found

    def column(self, table: Table, relation: Table | Index, verb: str) -> Column | KeyPart:
        """Return the column or index key that attname or attnum identifies. `verb` goes into an error's message."""
        name, number = self.given.get("attname"), self.given.get("attnum")
        if (name is None) == (number is None):
            both = 'cannot specify both "attname" and "attnum"'
            raise SqlError("22023", 'must specify either "attname" or "attnum"' if name is None else both)
        if isinstance(relation, Table) and name in SYSTEM_COLUMNS:
            raise SqlError("0A000", f'cannot {verb} statistics on system column "{name}"')

        # The keys of an index have the names that pg_attribute shows.
        parts: list[tuple[str, Column | KeyPart]] = []
        if isinstance(relation, Table):
            parts += [(each.name, each) for each in table.columns]
        for part in relation.key if isinstance(relation, Index) else ():
            parts.append((key_column_name(table, part, [used for used, _ in parts]), part))
        for place, (own_name, each) in enumerate(parts, 1):
            if (own_name == name or place == number) and not (isinstance(each, Column) and each.dropped):
                return each
        shown = number if name is None else f'"{name}"'
        raise SqlError("42703", f'column {shown} of relation "{relation.name}" does not exist')

    def parse_values(self, name: str, type_oid: int, *companions: str) -> None:
        """Replace the text of an array with a list of values of a type, or reject it with its `companions`."""
        if name not in self.given:
            return
        try:
            texts = type_by_oid(oids.TEXTARRAY).input(self.given[name], -1, self.context)
            if not all(isinstance(text, str) for text in texts):
                raise SqlError("22023", f'"{name}" must be an array with one dimension and no null values')
            self.given[name] = [type_by_oid(type_oid).input(text, -1, self.context) for text in texts]
        except SqlError as error:
            if not error.sqlstate.startswith("22"):
                raise
            self.reject(error.message, name, *companions, sqlstate=error.sqlstate)


def _is_within(value: Any, least: float, most: float) -> bool:
    members = value if isinstance(value, list) else [value]
    return all(isinstance(each, int | float) and least <= each <= most for each in members)


def _restore_relation(session: Session, call: _Call) -> None:
    table, relation = call.relation()
    writer = session.statistics("pg_restore_relation_stats()", table)
    if relation is table and table.partition_key is None and (count := call.given.get("reltuples", -1)) >= 0:
        writer.set_rows(round(count))


def _restore_column(session: Session, call: _Call) -> None:
    table, relation = call.relation()
    target, is_inherited, given = call.column(table, relation, "modify"), call.required("inherited"), call.given
    writer = session.statistics("pg_restore_attribute_stats()", table)
    for pair in _PAIRS:
        for one, other in (pair, pair[::-1]):
            if one in given and other not in given:
                call.reject(f'argument "{other}" must be specified when argument "{one}" is specified', one)

    # Values of composite types get no statistics (`with_known_values`), so they need not be parsed.
    if isinstance(target, Column) and target.fields:
        for name in ("histogram_bounds", *_PAIRS[0]):
            given.pop(name, None)
    call.parse_values("most_common_vals", target.type, "most_common_freqs")
    call.parse_values("histogram_bounds", target.type)
    if len(given.get("most_common_vals", ())) != len(given.get("most_common_freqs", ())):
        call.reject('"most_common_vals" and "most_common_freqs" must have the same length', *_PAIRS[0])
    if not is_inherited and (isinstance(target, Column) or target.expression is not None):
        writer.set_column(target, given)


def _restoring(name: str, known: Mapping[str, int], restore: Callable[[Session, _Call], None]) -> None:
    def run(session: Session, arguments: Sequence[Any], types: Sequence[int]) -> bool:
        call = _Call(session.context, {})
        call.read_pairs(known, arguments, types)
        restore(session, call)
        return call.is_complete

    @scalar(f"{name}(any)", context=True, typed=True)
    def function(context: Context, *arguments: Any, argument_types: tuple[int, ...]) -> Any:
        return context.routines.use_session(run, (arguments, argument_types))


_restoring("pg_restore_relation_stats", _RELATION_ARGUMENTS, _restore_relation)
_restoring("pg_restore_attribute_stats", _COLUMN_ARGUMENTS, _restore_column)


@scalar("pg_clear_relation_stats(text,text)", context=True)
def pg_clear_relation_stats(context: Context, schema: str | None, name: str | None) -> Any:
    """Check the arguments and the privilege. Row and page counts are measured, so there is nothing to clear."""

    def run(session: Session) -> str:
        table, _ = _Call(context, {"schemaname": schema, "relname": name}).relation()
        session.statistics("pg_clear_relation_stats()", table)
        return ""

    return context.routines.use_session(run, ())


@scalar("pg_clear_attribute_stats(text,text,text,bool)", context=True)
def pg_clear_attribute_stats(context: Context, *arguments: Any) -> Any:
    def run(session: Session) -> str:
        call = _Call(context, dict(zip(("schemaname", "relname", "attname", "inherited"), arguments, strict=True)))
        call.required("attname")
        table, relation = call.relation()
        target = call.column(table, relation, "clear")
        writer = session.statistics("pg_clear_attribute_stats()", table)
        if not call.required("inherited"):
            writer.set_column(target, None)
        return ""

    return context.routines.use_session(run, ())
