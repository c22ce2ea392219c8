"""Column definitions in CREATE TABLE and ALTER TABLE ADD COLUMN.

A column definition produces a `Column`, at most one owned sequence, and table-level constraints (PRIMARY KEY, UNIQUE,
CHECK, REFERENCES). The caller adds those constraints after all columns exist.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from frontend.access.privileges import denied
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.collations import CONFLICT
from frontend.sql.binder.types import POLYMORPHIC, Types
from frontend.sql.ddl.environment import DdlEnvironment
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.table_parts.not_null import require_one_name, with_flag
from frontend.sql.ddl.table_parts.sequences import SERIAL_TYPES, next_value_expression, owned_sequence
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.system_catalog.relations import layout_of
from frontend.types import oids
from frontend.types.collations import key_locale, require_collation
from frontend.types.pg_type import pg_type_rows
from frontend.types.registry import is_supported
from storage.catalog.objects import FIRST_USER_OID, Column, Sequence, Table
from storage.catalog.type_oids import is_user_type

COLUMNS_MAX = 1600
SYSTEM_COLUMN_NAMES = frozenset({"ctid", "xmin", "cmin", "xmax", "cmax", "tableoid"})
_IDENTITY_TYPES = (oids.INT2, oids.INT4, oids.INT8)


class DefinedColumn(NamedTuple):
    """The result of resolving a column definition.

    Attributes:
        default: The DEFAULT or GENERATED expression. It is bound later, when all columns of the table are known.
        constraints: Table-level constraints. For kinds that take a column list, `columns` is set to this column.
        copies_storage: LIKE has chosen the column's storage, even if that is the default of its type.
    """

    column: Column
    sequence: Sequence | None
    default: ast.Expression | None
    constraints: list[ast.Constraint]
    copies_storage: bool = False


def column_type(
    environment: DdlEnvironment, name: str, node: ast.TypeName, collation: list[str]
) -> tuple[int, int, int]:
    """Return (type OID, typmod, collation OID) for a column.

    Raises:
        SqlError: 42704 for an unknown type, 42P16 for a pseudo-type.
    """
    types = Types(environment.draft.catalog)
    if node.setof:
        raise SqlError("42P16", f'column "{name}" cannot be declared SETOF')
    type_oid, typmod = types.resolve(node, environment.context.search_path)
    fact = types.fact(type_oid)
    if fact.kind == "p" or type_oid in POLYMORPHIC:
        raise SqlError("42P16", f'column "{name}" has pseudo-type {types.name(type_oid)}')
    refuse_unstorable(types, type_oid, node.position)
    require_usage(environment, types, type_oid)
    return type_oid, typmod, resolve_collation(environment, type_oid, collation)


def require_usage(environment: DdlEnvironment, types: Types, type_oid: int) -> None:
    """Raise 42501 unless the current role has USAGE on the type, or on the element type of an array.

    Also record that the transaction depends on that type.
    """
    asked = types.element(type_oid) or type_oid
    if "U" not in environment.context.principal.type_privileges(asked):
        raise denied("type", types.written(asked, tuple(environment.context.search_path)))
    environment.draft.rely_on(asked)


def refuse_unstorable(types: Types, type_oid: int, position: int = 0) -> None:
    """Raise 0A000 if a table cannot store values of the type."""
    # For a table's row type, `Column.fields` does not describe how to decode the values.
    of_rows = types.is_row(types.element(type_oid) or type_oid) and not is_user_type(type_oid)
    if of_rows:
        hint = "Use a composite type (CREATE TYPE … AS), or jsonb."
        raise unsupported(
            f"storing values of the row type {types.name(type_oid)} of a table or view",
            position=position,
            hint=hint,
        )
    if type_oid in pg_type_rows() and not is_supported(type_oid):
        raise unsupported(f"type {types.name(type_oid)}", position=position)


def resolve_collation(environment: DdlEnvironment, type_oid: int, collation: list[str]) -> int:
    """Return the OID of the collation in a COLLATE clause, or else the type's collation (0 if it has none)."""
    types = Types(environment.draft.catalog)
    own = types.fact(type_oid).collation
    if not collation:
        return own
    found = require_collation(environment.draft.catalog, environment.context.search_path, collation)
    if not own:
        raise SqlError("42804", f"collations are not supported by type {types.name(type_oid)}")
    environment.draft.rely_on(found.oid)
    return found.oid


def with_locale(environment: DdlEnvironment, column: Column) -> Column:
    """Return a table's column with the `locale` that its collation and type give it on this node."""
    return msgspec.structs.replace(column, locale=key_locale(environment.draft.catalog, column.collation, column.type))


def stored_copy(environment: DdlEnvironment, column: Column) -> Column:
    """Check a new table's column that was copied from a query or a relation, and derive how it is stored.

    The source cannot be trusted for that: a view stores nothing, and other sessions' DDL ignores a temporary table.

    Raises:
        SqlError: 0A000 if the type cannot be stored, 42501 without USAGE on it, 42704 for a dropped collation.
    """
    catalog = environment.draft.catalog
    types = Types(catalog)
    refuse_unstorable(types, column.type)
    require_usage(environment, types, column.type)
    if column.collation >= FIRST_USER_OID and column.collation not in catalog.objects:
        raise SqlError("42704", f'the collation of column "{column.name}" has been dropped')
    environment.draft.rely_on(column.collation)
    return with_locale(environment, msgspec.structs.replace(column, fields=types.stored_fields(column.type)))


def derived_collation(environment: DdlEnvironment, source: logical.Column, message: str) -> int:
    """Return the collation of a query's output column. Raise 42P22 with `message` if it has none."""
    if source.collation == CONFLICT:
        hint = "Use the COLLATE clause to set the collation explicitly."
        raise SqlError("42P22", message, hint=hint)
    environment.draft.rely_on(source.collation)
    type_oid = oids.TEXT if source.type == oids.UNKNOWN else source.type
    return source.collation or Types(environment.draft.catalog).fact(type_oid).collation


_STORAGES = {"plain": "p", "external": "e", "extended": "x", "main": "m"}
_COMPRESSIONS = {"pglz": "p", "lz4": "l"}


def stored_as(environment: DdlEnvironment, column: Column, storage: str | None, compression: str | None) -> Column:
    """Return the column with its STORAGE and COMPRESSION options applied. None leaves an option as is."""
    layout = layout_of(column.type)
    type_name = Types(environment.draft.catalog).name(column.type)
    if storage is not None:
        letter = "" if storage == "default" else _STORAGES.get(storage)
        if letter is None:
            raise SqlError("22023", f'invalid storage type "{storage}"')
        if letter not in ("", "p") and layout.length != -1:
            raise SqlError("0A000", f"column data type {type_name} can only have storage PLAIN")
        column = msgspec.structs.replace(column, stored="" if letter == layout.storage else letter)
    if compression is not None:
        letter = "" if compression == "default" else _COMPRESSIONS.get(compression)
        if letter is None:
            raise SqlError("22023", f'invalid compression method "{compression}"')
        if letter and layout.storage == "p":
            raise SqlError("0A000", f"column data type {type_name} does not support compression")
        column = msgspec.structs.replace(column, compressed=letter)
    return column


def define_column(
    environment: DdlEnvironment, table: Table, node: ast.ColumnDefinition, number: int, inherited: Column | None = None
) -> DefinedColumn:
    """Resolve a column definition. Only the name, schema and owner of `table` are used, not its columns.

    Args:
        inherited: In PARTITION OF, the parent's column, which supplies the type.
    """
    if node.name in SYSTEM_COLUMN_NAMES:
        raise SqlError("42701", f'column name "{node.name}" conflicts with a system column name')
    serial = 0 if node.type is None else _serial_type(node.type)
    type_oid, typmod, collation = _declared_type(environment, node, serial, inherited)
    fields = Types(environment.draft.catalog).stored_fields(type_oid)
    column = Column(number=number, name=node.name, type=type_oid, typmod=typmod, collation=collation, fields=fields)
    column = stored_as(environment, with_locale(environment, column), node.storage, node.compression)

    sequence: Sequence | None = None
    default: ast.Expression | None = None
    nullable = has_default = False
    constraints: list[ast.Constraint] = []
    if serial:  # serial means an integer column that is NOT NULL, with a sequence as its default.
        sequence = owned_sequence(environment, table, node.name, number, type_oid)
        column = msgspec.structs.replace(column, not_null=True)

    # NULL, NOT NULL, DEFAULT and GENERATED are properties of the column, and must neither repeat nor conflict.
    where = f'column "{node.name}" of table "{table.name}"'
    for constraint in node.constraints:
        position = constraint.position
        match constraint.kind:
            case "null":
                if column.not_null:
                    raise SqlError("42601", f"conflicting NULL/NOT NULL declarations for {where}", position=position)
                nullable = True
            case "not null":
                if nullable:
                    raise SqlError("42601", f"conflicting NULL/NOT NULL declarations for {where}", position=position)
                if constraint.no_inherit:
                    constraints.append(_of_column(constraint, node.name))
                else:
                    require_one_name(column.not_null_name, constraint.name)
                    column = with_flag(column, constraint.name)
            case "default":
                if has_default or serial:
                    raise SqlError("42601", f"multiple default values specified for {where}", position=position)
                has_default = True
                default = constraint.expression if default is None else default
            case "generated":
                if column.generated:
                    raise SqlError("42601", f"multiple generation clauses specified for {where}", position=position)
                default = constraint.expression if default is None else default
                column = msgspec.structs.replace(column, generated=True, is_virtual=constraint.is_virtual)
            case "identity":
                if column.identity:
                    raise SqlError("42601", f"multiple identity specifications for {where}", position=position)
                if nullable:
                    raise SqlError("42601", f"conflicting NULL/NOT NULL declarations for {where}", position=position)
                column, sequence = define_identity(environment, table, column, constraint)
            case _:  # Keys, checks and foreign keys become constraints of the table.
                constraints.append(_of_column(constraint, node.name))

    _check_default_kinds(column, has_default or bool(serial), where)
    if sequence is not None and serial:
        column = msgspec.structs.replace(column, default=next_value_expression(environment, sequence))
    return DefinedColumn(column, sequence, default, constraints)


def _declared_type(
    environment: DdlEnvironment, node: ast.ColumnDefinition, serial: int, inherited: Column | None
) -> tuple[int, int, int]:
    """Return a column's (type OID, modifier, collation). `serial` is the integer type of a serial column, or 0."""
    if node.type is None:
        if inherited is None:
            raise unsupported("CREATE TABLE OF")
        return inherited.type, inherited.typmod, inherited.collation
    if serial:
        if node.type.dimensions:
            raise SqlError("0A000", "array of serial is not implemented")
        require_usage(environment, Types(environment.draft.catalog), serial)
        return serial, -1, 0
    return column_type(environment, node.name, node.type, node.collation)


def _check_default_kinds(column: Column, has_default: bool, where: str) -> None:
    if has_default and column.identity:
        raise SqlError("42601", f"both default and identity specified for {where}")
    if column.generated and has_default:
        raise SqlError("42601", f"both default and generation expression specified for {where}")
    if column.generated and column.identity:
        raise SqlError("42601", f"both identity and generation expression specified for {where}")


def _serial_type(node: ast.TypeName) -> int:
    return SERIAL_TYPES.get(node.names[0], 0) if len(node.names) == 1 else 0


def _of_column(node: ast.Constraint, column: str) -> ast.Constraint:
    """Convert a column constraint to the equivalent table constraint."""
    if node.kind in ("primary key", "unique", "foreign key", "not null"):
        return msgspec.structs.replace(node, columns=[column])
    return node


def define_identity(
    environment: DdlEnvironment, table: Table, column: Column, node: ast.Constraint
) -> tuple[Column, Sequence]:
    """Return the column marked GENERATED … AS IDENTITY, and the new sequence that supplies its values."""
    if column.type not in _IDENTITY_TYPES:
        raise SqlError("22023", "identity column type must be smallint, integer, or bigint")
    sequence = owned_sequence(environment, table, column.name, column.number, column.type, node.sequence)
    changed = msgspec.structs.replace(
        column, identity="a" if node.identity_always else "d", sequence=sequence.oid, not_null=True
    )
    return changed, sequence


def with_default(
    environment: DdlEnvironment, table: Table, column: Column, expression: ast.Expression | None
) -> Column:
    """Return the column with its DEFAULT or generation expression bound and stored as canonical text.

    `table` must already contain all columns.
    """
    if expression is None:
        return column
    if not column.generated:
        bound = expressions.bind_default(environment, expression, column)
        if bound.is_null:
            return msgspec.structs.replace(column, default=None)
        return msgspec.structs.replace(column, default=bound.text)
    bound = expressions.bind_row_expression(environment, expression, table, "GENERATED AS", column)
    for number in bound.columns:
        other = table.columns[number - 1]
        if other.generated:
            raise SqlError(
                "42P17",
                f'cannot use generated column "{other.name}" in column generation expression',
                detail="A generated column cannot reference another generated column.",
            )
    if bound.volatility != "i":
        raise SqlError("42P17", "generation expression is not immutable")
    if column.is_virtual:
        expressions.require_built_in(environment, expression, table)
    return msgspec.structs.replace(column, default=bound.text)


def table_constraints(elements: list[ast.Constraint]) -> list[ast.Constraint]:
    """Sort constraints into PostgreSQL's creation order: primary key, other keys, checks, foreign keys."""
    rank = {"primary key": 0, "unique": 1, "exclusion": 1, "not null": 2, "check": 2, "foreign key": 3}
    return sorted(elements, key=lambda node: rank[node.kind])
