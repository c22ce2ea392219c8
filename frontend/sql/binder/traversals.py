"""Binding of the SEARCH and CYCLE clauses of a recursive WITH query.

Each clause adds columns to both terms. The recursive term computes them from those of the row that it extends:

    clause                 non-recursive term    recursive term
    SEARCH DEPTH FIRST     ARRAY[ROW(keys)]      previous || ROW(keys)
    SEARCH BREADTH FIRST   ROW(0, keys)          ROW(previous depth + 1, keys)
    CYCLE, the mark        default               value if ROW(keys) = ANY (previous path), else default
    CYCLE, the path        ARRAY[ROW(keys)]      previous || ROW(keys)

A row whose mark has the value is returned, but not extended.
"""

from __future__ import annotations

from collections.abc import Sequence

from frontend.errors import SqlError, unsupported
from frontend.sql.binder.coercion import common_type, to_common
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.operations import require_equality
from frontend.sql.binder.scopes import NamespaceItem, ScopeColumn
from frontend.sql.binder.statement import Query, reference
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_expression
from frontend.sql.plan import logical
from frontend.types import oids


def added_names(table: ast.CommonTable) -> list[str]:
    """Return the names of the columns that the clauses of a WITH query add."""
    return [name for clause in table.traversals for name in (clause.mark, clause.path) if name is not None]


def check_clauses(table: ast.CommonTable, select: ast.Select, names: Sequence[str]) -> None:
    """Raise 42601, 42701 or 0A000 if the clauses do not fit the recursive query `select`, which has these columns."""
    assert select.left is not None
    assert select.right is not None

    # The added columns are computed in the select lists of both arms, so each arm must be a plain SELECT.
    if select.left.operation is not None:
        raise SqlError("0A000", "with a SEARCH or CYCLE clause, the left side of the UNION must be a SELECT")
    if select.right.operation is not None:
        raise SqlError("42601", "with a SEARCH or CYCLE clause, the right side of the UNION must be a SELECT")
    if select.right.distinct is not None or select.right.group_by:
        raise unsupported("DISTINCT or GROUP BY in the recursive term of a query with SEARCH or CYCLE")

    added: dict[str, str] = {}
    for clause in table.traversals:
        kind, position = "cycle" if clause.mark is not None else "search", clause.position
        # The columns that the clause reads must exist, and be listed once.
        for place, name in enumerate(clause.columns):
            if name not in names:
                raise SqlError("42601", f'{kind} column "{name}" not in WITH query column list', position=position)
            if name in clause.columns[:place]:
                raise SqlError("42701", f'{kind} column "{name}" specified more than once', position=position)
        # The columns that it adds must differ from the query's and from each other. SEARCH has no mark column.
        for role, new in (("mark", clause.mark), ("path" if kind == "cycle" else "sequence", clause.path)):
            what = f"{kind} {role} column name"
            if new in names:
                raise SqlError("42601", f'{what} "{new}" already used in WITH query column list', position=position)
            if new in added:
                raise SqlError("42601", f"{added[new]} and {what} are the same", position=position)
            if new is not None:
                added[new] = what


def with_added_columns(
    outer: Query, table: ast.CommonTable, names: Sequence[str], term: logical.Plan, *, is_step: bool
) -> logical.Plan:
    """Return a term of a recursive query with the columns of its SEARCH and CYCLE clauses.

    Args:
        names: The names of the query's own columns, which come first in `term`.
        is_step: `term` is the recursive term. Its last columns are the added ones of the row that it extends.
    """
    binding = outer.binding
    query, own = Query(binding, outer), term.columns[: len(names)]
    earlier = dict(zip(added_names(table), map(reference, term.columns[len(names) :]), strict=is_step))
    for column in term.columns:
        binding.owners[column.id] = query
    values: list[logical.Expression] = [*map(reference, own)]
    columns = [query.new_column(*each) for each in zip(names, values, strict=True)]
    for clause in table.traversals:
        keys: dict[str, logical.Expression] = {name: reference(own[names.index(name)]) for name in clause.columns}
        known: dict[str, logical.Expression] = {"previous": earlier[clause.path]} if is_step else {}
        fields, labels = tuple(keys.values()), tuple(keys)
        if clause.kind == "breadth":
            depth = _bound(query, '(previous)."*DEPTH*" + 1' if is_step else "0::bigint", known)
            fields, labels = (depth, *fields), ("*DEPTH*", *labels)
        known["keys"] = path = _row(fields, labels)
        shape = binding.shapes[query.new_column("", path).id]
        if clause.mark is not None:
            for key in fields:
                require_equality(binding, key.type, 0)
            known["marked"], known["unmarked"] = _mark_values(query, clause)
            known["mark"] = earlier.get(clause.mark, known["unmarked"])
            if is_step:
                condition = _bound(query, "mark <> marked", known)
                term = logical.Filter(columns=term.columns, input=term, condition=condition)
            test = "CASE WHEN keys = ANY (previous) THEN marked ELSE unmarked END"
            values.append(_bound(query, test, known) if is_step else known["unmarked"])
            columns.append(query.new_column(clause.mark, values[-1]))
        if clause.kind != "breadth":
            path = _bound(query, "array_append(previous, keys)" if is_step else "ARRAY[keys]", known)
        values.append(path)
        columns.append(query.column(clause.path, path.type, shape=shape))  # The shape has the keys' collations.
    return logical.Project(columns=tuple(columns), input=term, expressions=tuple(values))


def _row(fields: tuple[logical.Expression, ...], names: tuple[str, ...]) -> logical.Expression:
    typmods = tuple([field.typmod for field in fields])
    return logical.RowConstructor(type=oids.RECORD, fields=fields, names=names, typmods=typmods)


def _mark_values(query: Query, clause: ast.Traversal) -> list[logical.Expression]:
    """Bind the marks of a row that closes a cycle and of any other row, with one type."""
    written = clause.values or [ast.Constant("boolean", "true"), ast.Constant("boolean", "false")]
    marks = [bind(query, each) for each in written]
    common = common_type(query.binding, marks, "CYCLE")
    assert common is not None
    require_equality(query.binding, common, 0)
    return [to_common(query.binding, each, common, "CYCLE/SET/TO") for each in marks]


def _bound(query: Query, text: str, known: dict[str, logical.Expression]) -> logical.Expression:
    """Bind an expression over named values. Like a view's text, it finds only built-in operators."""
    columns = [ScopeColumn(name, value.type, value.typmod, expression=value) for name, value in known.items()]
    query.namespace = [NamespaceItem(None, columns, None)]
    with query.binding.inside_view(""):
        return bind(query, parse_expression(text))
