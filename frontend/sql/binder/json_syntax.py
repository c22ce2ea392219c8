"""Binding of SQL/JSON syntax: JSON_OBJECT, JSON_ARRAY, their aggregates, and IS JSON.

The aggregates map to json_agg and related pg_proc entries. The scalar constructors become `logical.JsonBuild`, because
pg_proc has no equivalent that omits NULLs or detects duplicate keys. The result is jsonb if RETURNING requests it or,
without RETURNING, if any argument is jsonb.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from frontend.builtin.procs import procs_by_name, signature_of
from frontend.errors import SqlError
from frontend.sql.binder.calls import bind_any_call
from frontend.sql.binder.coercion import coerce, coerce_to, unknown_to_text
from frontend.sql.binder.expressions import bind, bind_subquery, binds
from frontend.sql.binder.operations import call_by_name
from frontend.sql.binder.statement import Query, StatementBinding, reference
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.types import oids

_AGGREGATES = ("json_arrayagg", "json_objectagg")


@binds(ast.JsonConstructor)
def bind_constructor(query: Query, node: ast.JsonConstructor) -> logical.Expression:
    """Bind a JSON constructor as json or jsonb. RETURNING any other type adds a cast."""
    binary = False
    if node.returning is not None:
        target, typmod = query.binding.types.resolve(node.returning, query.binding.search_path)
        check_result_encoding(node.format, target)
        if target not in (oids.JSON, oids.JSONB):
            inner = msgspec.structs.replace(node, returning=None)
            if target == oids.BYTEA or query.binding.types.category(target) == "S":
                return as_text_type(query.binding, bind(query, inner), target, typmod)
            return bind(query, ast.Cast(inner, msgspec.structs.replace(node.returning, position=0)))
        binary = target == oids.JSONB

    if node.kind in _AGGREGATES:
        return _bind_aggregate(query, node, binary)
    if node.query is not None:
        return _bind_array_of_query(query, node, node.query, binary)

    arguments = [unknown_to_text(query.binding, bind(query, item)) for item in node.arguments]
    if node.returning is None:  # Without RETURNING, one jsonb argument makes the result jsonb.
        binary = any(item.type == oids.JSONB for item in arguments)
    return logical.JsonBuild(
        type=oids.JSONB if binary else oids.JSON,
        kind="array" if node.kind == "json_array" else "object",
        arguments=tuple(arguments),
        absent_on_null=node.absent_on_null,
        unique_keys=node.unique_keys,
        position=node.position,
    )


def _bind_array_of_query(
    query: Query, node: ast.JsonConstructor, source: ast.Select, binary: bool
) -> logical.Expression:
    """Bind JSON_ARRAY(SELECT …) as a subquery that applies JSON_ARRAYAGG to the rows of `source`."""
    rows = bind_subquery(query, ast.SubqueryExpression("scalar", source, position=node.position))
    assert isinstance(rows, logical.ScalarSubquery)
    binary = binary or (node.returning is None and rows.type == oids.JSONB)

    (proc,) = procs_by_name("jsonb_agg_strict" if binary else "json_agg_strict")
    item = reference(rows.plan.columns[0])
    call = logical.AggregateCall(
        proc_oid=proc.oid, signature=signature_of(proc), arguments=(item,), type=proc.result_type
    )
    column = query.new_column(node.kind, logical.Constant(type=call.type, value=None))
    plan = logical.Aggregate(columns=(column,), input=rows.plan, keys=(), aggregates=(call,))
    return logical.ScalarSubquery(type=call.type, plan=plan, position=node.position)


def check_result_encoding(clause: ast.JsonFormatClause | None, target: int) -> None:
    """Raise 0A000 if the FORMAT JSON clause of RETURNING has an encoding, and the type is not bytea."""
    if clause is not None and clause.has_encoding and target != oids.BYTEA:
        raise SqlError("0A000", "cannot set JSON encoding for non-bytea output types", position=clause.position)


def as_text_type(
    binding: StatementBinding, document: logical.Expression, target: int, typmod: int
) -> logical.Expression:
    """Convert a JSON value to a string type, which does not truncate it, or to bytea in UTF-8."""
    text = coerce(binding, document, oids.TEXT, "e")
    if target == oids.BYTEA:
        utf8 = logical.Constant(type=oids.NAME, value="UTF8")
        return call_by_name(binding, "convert_to", (oids.TEXT, oids.NAME), [text, utf8])
    converted = coerce_to(binding, text, target, typmod, "a")
    assert converted is not None
    return converted


def _document(query: Query, value: logical.Expression) -> logical.Expression:
    """Prepare a value that will be parsed as JSON, decoding bytea as UTF-8 text."""
    value = unknown_to_text(query.binding, value)
    if value.type != oids.BYTEA:
        return value
    utf8 = logical.Constant(type=oids.NAME, value="UTF8")
    return call_by_name(query.binding, "convert_from", (oids.BYTEA, oids.NAME), [value, utf8])


def _bind_aggregate(query: Query, node: ast.JsonConstructor, binary: bool) -> logical.Expression:
    name = "agg" if node.kind == "json_arrayagg" else "object_agg"
    name += ("_unique" if node.unique_keys else "") + ("_strict" if node.absent_on_null else "")
    call = ast.FunctionCall(
        ["pg_catalog", f"{'jsonb' if binary else 'json'}_{name}"],
        node.arguments,
        order_by=node.order_by,
        filter=node.filter,
        over=node.over,
        position=node.position,
    )

    def as_arguments(given: Sequence[int]) -> str:
        return f"jsonb_{name}" if binary or (node.returning is None and oids.JSONB in given) else f"json_{name}"

    return bind_any_call(query, call, as_arguments)


@binds(ast.JsonFormat)
def bind_format(query: Query, node: ast.JsonFormat) -> logical.Expression:
    """Bind `value FORMAT JSON`, which declares that a string already contains a JSON document."""
    value = bind(query, node.operand)
    if node.has_encoding and value.type != oids.BYTEA:
        raise SqlError("42804", "JSON ENCODING clause is only allowed for bytea input type", position=node.position)
    value = _document(query, value)
    if value.type in (oids.JSON, oids.JSONB):
        return value
    converted = coerce_to(query.binding, value, oids.JSON, -1, "e") if value.type in oids.STRING_TYPES else None
    if converted is None:
        raise SqlError(
            "42804",
            "cannot use non-string types with explicit FORMAT JSON clause",
            position=node.position,
        )
    return converted


@binds(ast.JsonTest)
def bind_is_json(query: Query, node: ast.JsonTest) -> logical.Expression:
    """Bind `value IS JSON` for a string, bytea, json or jsonb value."""
    value = _document(query, bind(query, node.operand))
    if value.type not in oids.STRING_TYPES and value.type not in (oids.JSON, oids.JSONB):
        raise SqlError("42804", f"cannot use type {query.binding.types.name(value.type)} in IS JSON predicate")
    test = logical.JsonTest(
        type=oids.BOOL, operand=value, kind=node.kind, unique_keys=node.unique_keys, position=node.position
    )
    return logical.Not(type=oids.BOOL, operand=test, position=node.position) if node.negated else test
