"""Type lookup for the binder: built-in types, user-defined types, and the row types of tables and views.

Built-in types are described by `frontend.types`. This module derives the same `PgTypeRow` records for all other types
from the catalog, so that callers can treat all types alike.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from frontend.builtin import catalog_rows
from frontend.builtin.keywords import quote_identifier
from frontend.builtin.lookup import searched_schemas
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.sql.binder.missing_members import refuse_missing
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.types import geometry, oids
from frontend.types.characters import integer_modifier
from frontend.types.collations import DEFAULT_COLLATION
from frontend.types.pg_type import PgTypeRow, pg_type_rows, type_oids_by_name
from frontend.types.ranges import MULTIRANGE_TYPES, RANGE_TYPES, RangeType
from frontend.types.registry import format_type, like_built_in, type_by_oid
from frontend.types.user_types import user_range
from storage.catalog import type_oids
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    Column,
    CompositeType,
    Domain,
    EnumType,
    ExtensionType,
    Field,
    Table,
    UserMultirange,
    UserRange,
    UserType,
    View,
)

POLYMORPHIC = frozenset(
    {
        oids.ANYELEMENT,
        oids.ANYARRAY,
        oids.ANYNONARRAY,
        oids.ANYENUM,
        oids.ANYRANGE,
        oids.ANYMULTIRANGE,
        oids.ANYCOMPATIBLE,
        oids.ANYCOMPATIBLEARRAY,
        oids.ANYCOMPATIBLENONARRAY,
        oids.ANYCOMPATIBLERANGE,
        oids.ANYCOMPATIBLEMULTIRANGE,
    }
)
INTERVAL_FULL_RANGE = 0x7FFF
INTERVAL_FULL_PRECISION = 0xFFFF
_INTERVAL_BITS = {"month": 1, "year": 2, "day": 3, "hour": 10, "minute": 11, "second": 12}
_INTERVAL_ORDER = ("year", "month", "day", "hour", "minute", "second")


class Types:
    """Type lookups against one version of the catalog."""

    __slots__ = ("_catalog",)

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog

    def row_relation(self, oid: int) -> Table | View | None:
        """Return the table or view whose row type is `oid`, or None."""
        if oid in pg_type_rows():
            return None
        relation = self._catalog.relation_of_type(oid)
        return relation if relation is not None and relation.type == oid else None

    def fact(self, oid: int) -> PgTypeRow:
        """Return the pg_type row of any type. Raise 42704 if the type does not exist."""
        fact = pg_type_rows().get(oid)
        if fact is not None:
            return fact
        record = self._catalog.user_type(oid)
        if record is not None:
            return (
                self._made(record)
                if record.oid == oid
                else _array_fact(record, self.array_name(record.schema, record.name))
            )
        relation = self._catalog.relation_of_type(oid)
        if relation is None:
            if oid == type_oids.LTXTQUERY_OID:  # An earlier release installed ltree without this type.
                return self.fact(type_oids.LQUERY_OID)._replace(oid=oid, name="ltxtquery")
            raise SqlError("42704", f"type with OID {oid} does not exist")
        is_row = relation.type == oid
        return pg_type_rows()[oids.RECORD if is_row else oids.RECORDARRAY]._replace(
            oid=oid,
            name=relation.name if is_row else self.array_name(relation.schema, relation.name),
            kind="c" if is_row else "b",
            category="C" if is_row else "A",
            relation=relation.oid if is_row else 0,
            element=0 if is_row else relation.type,
            array=relation.array_type if is_row else 0,
        )

    def _made(self, record: UserType) -> PgTypeRow:
        if isinstance(record, EnumType):
            return _enum_fact(record)
        if isinstance(record, CompositeType):
            return pg_type_rows()[oids.RECORD]._replace(
                oid=record.oid,
                name=record.name,
                kind="c",
                category="C",
                relation=record.relation,
                array=type_oids.array_of(record.oid),
            )
        if isinstance(record, UserRange | UserMultirange):
            like = pg_type_rows()[3906 if isinstance(record, UserRange) else 4532]
            return like._replace(oid=record.oid, name=record.name, array=type_oids.array_of(record.oid))
        if isinstance(record, ExtensionType):
            like = pg_type_rows()[like_built_in(record.oid)]
            return like._replace(
                oid=record.oid,
                name=record.name,
                preferred=False,
                array=type_oids.array_of(record.oid),
                has_modifier=type_by_oid(record.oid).behavior.typmod_in is not None,
            )
        base = self.fact(record.type)
        return base._replace(
            oid=record.oid,
            name=record.name,
            kind="d",
            preferred=False,
            element=0,
            array=type_oids.array_of(record.oid),
            collation=record.collation,
            has_modifier=False,
        )

    def base(self, oid: int, typmod: int = -1) -> tuple[int, int]:
        """Return the (type, typmod) of a domain's ultimate base type. Other types are returned unchanged."""
        while type_oids.is_user_type(oid):
            record = self._catalog.user_type(oid)
            if not isinstance(record, Domain) or record.oid != oid:
                break
            oid, typmod = record.type, record.typmod
        return oid, typmod

    def has_constraints(self, oid: int) -> bool:
        """Check whether a type is a domain that has, or inherits, NOT NULL or a CHECK."""
        record = self._catalog.user_type(oid) if oid >= oids.FIRST_USER_OID else None
        if not isinstance(record, Domain) or record.oid != oid:
            return False
        return record.not_null or bool(record.constraints) or self.has_constraints(record.type)

    def default_of(self, column: Column) -> str | None:
        """Return the SQL text of the column's default, else that of its domain, else None."""
        oid, default = column.type, column.default
        while default is None and type_oids.is_user_type(oid):
            record = self._catalog.user_type(oid)
            if not isinstance(record, Domain) or record.oid != oid:
                break
            oid, default = record.type, record.default
        return default

    def plain(self, oid: int) -> int:
        """Return the type to use for function and operator resolution.

        A domain gives its base type, and an array of a domain gives the array of the base type.
        """
        if oid < type_oids.USER_BIT:
            return oid
        element = type_oids.element_of(oid)
        if not element:
            return self.base(oid)[0]
        base = self.base(element)[0]
        return oid if base == element else self.fact(base).array

    def category(self, oid: int) -> str:
        """Return pg_type.typcategory: N for numeric, S for string, U for user, P for pseudo, and so on."""
        return self.fact(oid).category

    def preferred(self, oid: int) -> bool:
        """Return pg_type.typispreferred."""
        return self.fact(oid).preferred

    def element(self, oid: int) -> int:
        """Return the element type of an array type, or 0 for other types.

        int2vector, oidvector, record[] and domains over arrays count as arrays.
        """
        oid = self.base(oid)[0]
        fact = self.fact(oid)
        return fact.element if fact.category == "A" or oid == oids.RECORDARRAY else 0

    def subscripted(self, oid: int) -> int:
        """Return the type of `value[i]` for an array, point, line, lseg or box, or 0 for other types."""
        return geometry.ELEMENTS.get(self.base(oid)[0]) or self.element(oid)

    def array(self, oid: int) -> int:
        """Return the array type for an element type, or 0 if there is none."""
        return self.fact(oid).array

    def require_array(self, oid: int, position: int = 0) -> int:
        """Return the array type whose elements have the type `oid`. Raise 42704 if there is none."""
        if array := self.array(oid):
            return array
        raise SqlError("42704", f"could not find array type for data type {self.name(oid)}", position=position)

    def range_type(self, oid: int) -> RangeType | None:
        """Return the description of a range type, or None for other types."""
        record = self._catalog.user_type(oid)
        return user_range(record) if isinstance(record, UserRange) and record.oid == oid else RANGE_TYPES.get(oid)

    def multirange_type(self, oid: int) -> RangeType | None:
        """Return the range type underlying a multirange type, or None for other types."""
        record = self._catalog.user_type(oid)
        if isinstance(record, UserMultirange) and record.oid == oid:
            return self.range_type(record.range)
        return MULTIRANGE_TYPES.get(oid)

    def is_row(self, oid: int) -> bool:
        """Check whether the type is `record`, a composite or row type, or a domain over one."""
        return oid == oids.RECORD or (oid not in pg_type_rows() and self.fact(self.base(oid)[0]).kind == "c")

    def attributes(self, oid: int) -> Sequence[Column] | None:
        """Return the columns of a composite or row type, including dropped ones, or None for other types."""
        oid = self.base(oid)[0]
        record = self._catalog.user_type(oid)
        if isinstance(record, CompositeType) and record.oid == oid:
            return record.attributes
        relation = self.row_relation(oid)
        return None if relation is None else relation.columns

    def fields(self, oid: int) -> tuple[logical.Column, ...] | None:
        """Return the fields of a composite or row type, with ids of 0, or None for other types."""
        columns = self.attributes(oid)
        if columns is None:
            return None
        return tuple(
            logical.Column(id=0, name=column.name, type=column.type, typmod=column.typmod, collation=column.collation)
            for column in columns
            if not column.dropped
        )

    def stored_fields(self, oid: int) -> tuple[Field, ...]:
        """Return the attribute descriptions that the catalog stores to decode a column of a composite type.

        An array of, or a domain over, a composite type gives those of that type. Any other type gives ().
        """
        oid = self.base(oid)[0]
        record = self._catalog.user_type(self.base(type_oids.element_of(oid) or oid)[0])
        return stored_fields(record.attributes) if isinstance(record, CompositeType) else ()

    def shape_of(
        self, expression: logical.Expression, shapes: Mapping[int, tuple[logical.Column, ...]]
    ) -> tuple[logical.Column, ...] | None:
        """Return the fields of a row-valued expression, or None if it is not a row or they are unknown.

        The fields come from the row type or, for an anonymous record, from the expression that builds it.
        """
        if expression.type != oids.RECORD:
            return None if expression.type in pg_type_rows() else self.fields(expression.type)
        match expression:
            case logical.RowConstructor(fields=fields, names=names):
                return tuple(
                    logical.Column(id=0, name=name, type=item.type, typmod=item.typmod)
                    for name, item in zip(names, fields, strict=True)
                )
            case logical.ColumnRef(id=identifier):
                return shapes.get(identifier)
            case logical.ParameterRef(number=number):
                return shapes.get(-number)
            case logical.SetReturningCall(columns=columns) | logical.Call(columns=columns) if columns:
                return columns
            case logical.CaseExpression(branches=((_, logical.Constant(value=None)),), otherwise=otherwise):
                return self.shape_of(otherwise, shapes) if isinstance(otherwise, logical.RowConstructor) else None
            case logical.ScalarSubquery(plan=plan):
                return shapes.get(plan.columns[0].id)
        return None

    def name(self, oid: int, typmod: int | None = None) -> str:
        """Return the type's name as shown in error messages."""
        if oid in pg_type_rows():
            return format_type(oid, typmod)
        record = self._catalog.user_type(oid)
        if record is not None:
            return (
                quote_identifier(record.name)
                + self._modifier_text(record.oid, typmod)
                + ("" if record.oid == oid else "[]")
            )
        relation = self._catalog.relation_of_type(oid)
        if relation is None:
            return "???"
        return relation.name + ("" if relation.type == oid else "[]")

    def qualified_name(self, oid: int) -> list[str]:
        """Return [schema, name] of a type that is not built in, as listed in pg_type."""
        item = self._catalog.user_type(oid) or self._catalog.relation_of_type(oid)
        assert item is not None
        return [self._catalog.objects[item.schema].name, self.fact(oid).name]

    def written(self, oid: int, search_path: Sequence[str] = (), typmod: int | None = None) -> str:
        """Return the type's name as SQL text, schema-qualified if `search_path` would not resolve to it."""
        if oid in pg_type_rows():
            return format_type(oid, typmod)
        item = self._catalog.user_type(oid) or self._catalog.relation_of_type(oid)
        if item is None:
            return "ltxtquery" if oid == type_oids.LTXTQUERY_OID else "???"
        own = item.type if isinstance(item, Table | View) else item.oid
        name = quote_identifier(item.name)
        if self.lookup([item.name], search_path) != own:
            name = f"{quote_identifier(self._catalog.objects[item.schema].name)}.{name}"
        return name + self._modifier_text(own, typmod) + ("" if own == oid else "[]")

    def _modifier_text(self, oid: int, typmod: int | None) -> str:
        """Return the modifier of a type that is not built in, such as the dimensions of a vector."""
        return f"({typmod})" if typmod is not None and typmod >= 0 and self.fact(oid).has_modifier else ""

    def input(self, oid: int, text: str, typmod: int, context: Context) -> Any:
        """Parse a literal as the given type. Raise the type's input errors."""
        if oid == oids.UNKNOWN:
            return text
        return type_by_oid(oid).input(text, typmod, context)

    # ── names ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def lookup(self, names: Sequence[str], search_path: Sequence[str], *, is_call: bool = False) -> int | None:
        """Return the OID of a type given its possibly qualified name, or None if it does not exist.

        Args:
            is_call: The name is written as a function's, so it finds a temporary type only if it is qualified.

        Raises:
            SqlError: 42501 if `search_path` is a session's, and its role lacks USAGE on the schema that is named.
        """
        name = names[-1]
        for schema, record in searched_schemas(self._catalog, search_path, names):
            if schema == "pg_catalog":
                oid = type_oids_by_name().get(name)
                if oid is not None or (name.startswith("pg_") and _is_catalog_type([name])):
                    return oid
            if record is not None and not (is_call and len(names) == 1 and record is self._catalog.temporary_schema):
                found = self._named(record.oid, name)
                if not found and name.startswith("_"):
                    stem = name[1:].rpartition("_")[0]
                    element = self._named(record.oid, stem if self.array_name(record.oid, stem) == name else name[1:])
                    found = self.array(element) if element else 0
                if found:
                    return found
        return None

    def array_name(self, schema: int, name: str) -> str:
        """Return the name of the array type of `t`: `_t`, or if that is taken, the first free one of `_t_1`, `_t_2`…"""
        number = 0
        while True:
            suffix = f"_{number}" if number else ""
            array = f"_{name}".encode()[: 63 - len(suffix)].decode(errors="ignore") + suffix
            if not self._named(schema, array) and not (number and self._named(schema, array[1:])):
                return array
            number += 1

    def _named(self, schema: int, name: str) -> int:
        """Return the OID of the user-defined type or row type with this name in a schema, or 0."""
        made = self._catalog.type(schema, name)
        if made is not None:
            return made.oid
        relation = self._catalog.relation(schema, name)
        return relation.type if isinstance(relation, Table | View) else 0

    def resolve(self, node: ast.TypeName, search_path: Sequence[str]) -> tuple[int, int]:
        """Resolve a type name to (type OID, typmod). Raise 42704 if the type does not exist."""
        if node.percent_type:
            column = self.referenced_column(node, search_path)
            return column.type, column.typmod
        oid = self.lookup(node.names, search_path)
        written = ".".join(node.names)
        if oid is None and _is_catalog_type(node.names):
            raise unsupported(f'the type "{written}" of the system catalog', position=node.position)
        if oid is None:
            refuse_missing(self._catalog, "type", node.names[-1], node.position)
            raise SqlError("42704", f'type "{written}" does not exist', position=node.position)
        if node.setof:
            raise SqlError("42601", "type modifier cannot be SETOF here", position=node.position)
        typmod = self.modifier(oid, node)
        if node.dimensions:
            if self.element(oid) and type_oids.is_user_type(oid) and not self.array(oid):
                raise unsupported("an array of a domain over an array", position=node.position)
            if oid in (oids.INT2VECTOR, oids.OIDVECTOR):
                raise unsupported(f"an array of {self.name(oid)}", position=node.position)
            if not (self.element(oid) and self.fact(oid).length == -1):  # an array of arrays is the same type
                oid = self.require_array(oid, node.position)
        return oid, typmod

    def relation_fields(self, names: Sequence[str], search_path: Sequence[str]) -> tuple[logical.Column, ...]:
        """Return the columns of a relation or composite type. Raise 42P01 if there is none with this name."""
        oid = self.lookup(names, search_path)
        fields = None if oid is None else self.fields(oid)
        if fields is not None:
            return fields
        if _is_catalog_type(names):
            raise unsupported(f'the type "{".".join(names)}" of the system catalog')
        raise SqlError("42P01", f'relation "{".".join(names)}" does not exist')

    def referenced_column(self, node: ast.TypeName, search_path: Sequence[str]) -> logical.Column:
        """Return the column of `table.column%TYPE`. Raise 42P01, 42703 or 42704 if there is none."""
        if len(node.names) < 2:
            raise SqlError("42704", f'variable "{node.names[0]}" does not exist')
        for field in self.relation_fields(node.names[:-1], search_path):
            if field.name == node.names[-1]:
                return field
        raise SqlError("42703", f'column "{node.names[-1]}" of relation "{node.names[-2]}" does not exist')

    def modifier(self, oid: int, node: ast.TypeName) -> int:
        """Return the typmod written in a type name, or -1 if there is none."""
        if oid == oids.INTERVAL and node.interval_fields is not None:
            return _interval_typmod(node)
        if not node.modifiers:
            return -1
        words: list[str] = []
        for modifier in node.modifiers:
            sign = ""
            if isinstance(modifier, ast.Operator) and modifier.left is None and modifier.name == "-":
                sign, modifier = "-", modifier.right
            if isinstance(modifier, ast.Constant) and modifier.kind in ("integer", "decimal", "string"):
                words.append(sign + modifier.value)
            elif isinstance(modifier, ast.ColumnReference) and len(modifier.names) == 1:
                words.append(modifier.names[0])
            else:
                raise SqlError(
                    "42601", "type modifiers must be simple constants or identifiers", position=node.position
                )
        if not self.fact(oid).has_modifier:
            raise SqlError(
                "42601",
                f'type modifier is not allowed for type "{self.name(oid)}"',
                position=node.position,
            )
        if oid == oids.INTERVAL:
            precision = min(integer_modifier(words[0]), 6)
            return INTERVAL_FULL_RANGE << 16 | precision
        element = self.element(oid)
        try:
            return type_by_oid(element or oid).typmod_in(words)
        except SqlError as error:
            error.position = error.position or node.position or None
            raise


def stored_fields(attributes: Sequence[Column]) -> tuple[Field, ...]:
    """Return the descriptions of a composite type's attributes that are needed to decode stored values."""
    return tuple([Field(item.name, item.type, item.fields, item.dropped) for item in attributes])


def _enum_fact(record: EnumType) -> PgTypeRow:
    return PgTypeRow(
        oid=record.oid,
        name=record.name,
        length=4,
        by_value=True,
        kind="e",
        category="E",
        preferred=False,
        delimiter=",",
        relation=0,
        subscript=0,
        element=0,
        array=type_oids.array_of(record.oid),
        collation=0,
        has_modifier=False,
    )


def _array_fact(record: UserType, name: str) -> PgTypeRow:
    array = pg_type_rows()[oids.TEXTARRAY]
    oid = type_oids.array_of(record.oid)
    if isinstance(record, Domain):
        collation = record.collation
    else:
        collation = DEFAULT_COLLATION if record.oid == type_oids.CITEXT_OID else 0
    return array._replace(oid=oid, name=name, element=record.oid, collation=collation, has_modifier=False)


def _is_catalog_type(names: Sequence[str]) -> bool:
    """Check whether PostgreSQL uses this name for a system row type or an information_schema domain."""
    if len(names) > 1 and names[-2] == "information_schema":
        domains = ("cardinal_number", "character_data", "sql_identifier", "time_stamp", "yes_or_no")
        return names[-1] in domains or names[-1] in catalog_rows.information_schema_relations()
    return (len(names) == 1 or names[-2] == "pg_catalog") and names[-1] in catalog_rows.catalog_relations()


def _interval_typmod(node: ast.TypeName) -> int:
    words = (node.interval_fields or "").split(" to ")
    first = _INTERVAL_ORDER.index(words[0])
    last = _INTERVAL_ORDER.index(words[-1])
    mask = 0
    for word in _INTERVAL_ORDER[first : last + 1]:
        mask |= 1 << _INTERVAL_BITS[word]
    precision = INTERVAL_FULL_PRECISION
    if node.modifiers:
        modifier = node.modifiers[0]
        if not isinstance(modifier, ast.Constant):
            raise SqlError("22023", "invalid INTERVAL type modifier", position=node.position)
        precision = min(integer_modifier(modifier.value), 6)
    return mask << 16 | precision
