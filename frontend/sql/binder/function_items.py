"""Binding of functions in FROM: single calls, ROWS FROM, their result columns and WITH ORDINALITY."""

from __future__ import annotations

from collections.abc import Sequence

from frontend.builtin.lookup import function_by_oid
from frontend.builtin.procs import proc_by_signature
from frontend.errors import SqlError
from frontend.sql.binder.calls import bind_any_call
from frontend.sql.binder.coercion import unknown_to_text
from frontend.sql.binder.collations import inherit
from frontend.sql.binder.column_names import label
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.from_items import rename
from frontend.sql.binder.json_queries import bind_table
from frontend.sql.binder.scopes import FunctionSource, NamespaceItem, ScopeColumn, Source
from frontend.sql.binder.statement import Query
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.types import oids
from frontend.types.collations import require_collation

Shape = list[tuple[str, int, int]]  # (name, type, typmod)

UNNEST = "unnest(anyarray)"


def bind_function_item(query: Query, item: ast.FunctionItem) -> tuple[Source, list[NamespaceItem]]:
    """Bind `f(…)` or `ROWS FROM (f(…), g(…))` in FROM and return (source, namespace items).

    Functions are implicitly LATERAL: they can refer to the FROM items on their left.
    """
    calls: list[logical.Expression] = []
    shapes: list[Shape] = []
    sources: list[logical.Expression] = []
    is_scalar = True
    alias = item.alias.name if item.alias is not None else ""
    before = query.lateral_active
    query.lateral_active = True
    try:
        with query.clause("function in FROM"):
            parts = _expanded(item)
            for part in parts:
                definitions = part.columns or (item.columns if len(parts) == 1 else [])
                call, shape, scalar = _bind_one(query, part.call, definitions, item.alias if len(parts) == 1 else None)
                calls.append(call)
                shapes.append(shape)
                sources += _collation_sources(query, call, definitions, len(shape))
                is_scalar = is_scalar and scalar
    finally:
        query.lateral_active = before
    if not alias:
        alias = label(parts[0].call, query.binding.subquery_labels)
    flat = [column for shape in shapes for column in shape]
    if item.ordinality:
        flat.append(("ordinality", oids.INT8, -1))
    columns = tuple([query.column(name, type_oid, typmod) for name, type_oid, typmod in flat])
    for column, value in zip(columns, sources, strict=False):
        inherit(query.binding, column, [value])
    if (
        len(calls) == 1
        and calls[0].type == oids.RECORD
        and len(columns) == 1
        and isinstance(calls[0], logical.SetReturningCall)
    ):
        query.binding.shapes[columns[0].id] = calls[0].columns
    plan = logical.FunctionScan(columns=columns, calls=tuple(calls), ordinality=item.ordinality, alias=alias)
    source = FunctionSource(query, alias, plan)
    source.fields = [(call.type, at) for call, shape in zip(calls, shapes, strict=True) for at in range(len(shape))]
    if len(calls) == 1 and not (is_scalar or item.ordinality):
        source.row_type = query.binding.types.base(calls[0].type)[0]
    scope = [ScopeColumn(each.name, each.type, each.typmod, source, number) for number, each in enumerate(columns, 1)]
    scalar_item = is_scalar and len(calls) == 1 and not item.ordinality
    names = NamespaceItem(alias, rename(scope, item.alias), source, scalar=scalar_item)
    query.binding.use_item(item.position, names)
    return source, [names]


def _expanded(item: ast.FunctionItem) -> list[ast.FunctionItemCall]:
    """Return the item's calls, splitting unnest(a, b) into unnest(a), unnest(b) as PostgreSQL does."""
    result: list[ast.FunctionItemCall] = []
    for part in item.calls:
        call = part.call
        if (
            isinstance(call, ast.FunctionCall)
            and call.names[-1] == "unnest"
            and len(call.arguments) > 1
            and (len(call.names) == 1 or call.names[0] == "pg_catalog")
            and not (call.distinct or call.star or call.order_by or call.filter or call.over or call.variadic)
        ):
            result.extend(
                ast.FunctionItemCall(
                    call=ast.FunctionCall(names=["pg_catalog", "unnest"], arguments=[argument], position=call.position)
                )
                for argument in call.arguments
            )
        else:
            result.append(part)
    return result


def _collation_sources(
    query: Query, call: logical.Expression, definitions: Sequence[ast.RecordColumn], count: int
) -> list[logical.Expression]:
    """Return an expression for each of a function's `count` columns that has the column's collation."""
    binding = query.binding
    if isinstance(call, logical.JsonTable):
        return [logical.CaseValue(type=column.type) for column in call.columns]
    if not binding.types.is_row(call.type):
        return [call] * count
    collations = [field.collation for field in binding.types.fields(call.type) or ()] or [
        require_collation(binding.catalog, binding.search_path, item.collation).oid if item.collation else 0
        for item in definitions
    ]
    return [logical.CaseValue(type=oids.TEXT, collation=oid) for oid in collations or [0] * count]


def _bind_one(
    query: Query,
    node: ast.Expression,
    definitions: Sequence[ast.RecordColumn],
    alias: ast.Alias | None,
) -> tuple[logical.Expression, Shape, bool]:
    """Bind one function in FROM and return (call, result columns, whether the result is scalar)."""
    binding = query.binding
    sets_before = len(query.set_returning)
    if isinstance(node, ast.FunctionCall):
        bound = bind_any_call(query, node)
    else:
        bound = bind_table(query, node) if isinstance(node, ast.JsonTable) else bind(query, node)
    if len(query.set_returning) > sets_before:
        raise SqlError(
            "0A000",
            "set-returning functions must appear at top level of FROM",
            position=query.set_returning[sets_before][0].position,
        )
    bound = unknown_to_text(binding, bound)

    # The result columns come from the first of these: a column definition list, the fields of a named row type, or the
    # columns that a call returning `record` declares.
    name = label(node, binding.subquery_labels)
    outputs: list[logical.Column] = []
    if isinstance(bound, logical.SetReturningCall | logical.Call):
        proc = function_by_oid(binding.catalog, bound.proc_oid)
        outputs = [
            logical.Column(id=0, name=output_name, type=output_type) for output_name, output_type in proc.output_columns
        ]
    if definitions:
        return _with_definitions(query, node, bound, definitions, outputs)
    row_fields = binding.types.fields(bound.type)
    if row_fields is not None:
        return _as_rows(bound, row_fields), [(item.name, item.type, item.typmod) for item in row_fields], False
    if bound.type == oids.RECORD:
        if isinstance(bound, logical.SetReturningCall | logical.Call) and bound.columns:
            columns: Sequence[logical.Column] = bound.columns
        else:
            raise SqlError(
                "42601",
                'a column definition list is required for functions returning "record"',
                position=node.position,
            )
        return _as_rows(bound, columns), [(item.name, item.type, item.typmod) for item in columns], False

    # A scalar result is one column. As in PostgreSQL, it is named after the OUT parameter, else the alias, else the
    # function.
    if len(outputs) == 1 and outputs[0].name in (proc.argument_names or ()):
        name = outputs[0].name
    elif alias is not None:
        name = alias.name
    return bound, [(name, bound.type, bound.typmod)], True


def _with_definitions(
    query: Query,
    node: ast.Expression,
    bound: logical.Expression,
    definitions: Sequence[ast.RecordColumn],
    outputs: Sequence[logical.Column],
) -> tuple[logical.Expression, Shape, bool]:
    binding = query.binding
    position = definitions[0].position or node.position
    if outputs:
        raise SqlError(
            "42601",
            "a column definition list is redundant for a function with OUT parameters",
            position=position,
        )
    if bound.type != oids.RECORD:
        what = "redundant for a function returning a named composite type"
        if not binding.types.is_row(bound.type):
            what = 'only allowed for functions returning "record"'
        raise SqlError("42601", f"a column definition list is {what}", position=position)
    shape: Shape = []
    for definition in definitions:
        type_oid, typmod = binding.types.resolve(definition.type, binding.search_path)
        if binding.types.fact(type_oid).kind == "p" and type_oid not in (oids.RECORD, oids.RECORDARRAY):
            raise SqlError("42P16", f'column "{definition.name}" has pseudo-type {binding.types.name(type_oid)}')
        if definition.collation:
            require_collation(binding.catalog, binding.search_path, definition.collation, definition.position)
        if any(name == definition.name for name, _, _ in shape):
            raise SqlError(
                "42701",
                f'column name "{definition.name}" specified more than once',
                position=definition.position,
            )
        shape.append((definition.name, type_oid, typmod))
    columns = tuple([logical.Column(id=0, name=name, type=type_oid, typmod=typmod) for name, type_oid, typmod in shape])
    return _as_rows(bound, columns), shape, False


def _as_rows(bound: logical.Expression, columns: Sequence[logical.Column]) -> logical.Expression:
    """Convert an expression to a call that yields rows of `columns`. Unless it returns a set, that is one row."""
    if isinstance(bound, logical.SetReturningCall):
        return replace(bound, columns=tuple(columns))
    if isinstance(bound, logical.Call):
        return logical.SetReturningCall(
            type=bound.type,
            proc_oid=bound.proc_oid,
            signature=bound.signature,
            input_collation=bound.input_collation,
            arguments=bound.arguments,
            strict=bound.strict,
            volatile=bound.volatile,
            columns=tuple(columns),
            position=bound.position,
        )
    proc = proc_by_signature(UNNEST)
    assert proc is not None
    array = logical.ArrayConstructor(type=oids.RECORDARRAY, elements=(bound,))
    return logical.SetReturningCall(
        type=bound.type,
        proc_oid=proc.oid,
        signature=UNNEST,
        arguments=(array,),
        strict=True,
        volatile="i",
        columns=tuple(columns),
    )
