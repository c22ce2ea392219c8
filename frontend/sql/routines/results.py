"""The outcome of a statement in a body, which the session needs before the compilers are imported."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple
from weakref import WeakSet

import msgspec

from frontend.sql.parser import ast
from storage.encoding.records import Record

ALL = -1
"""In place of a number of rows to keep or to compute."""

ON_DEMAND = -2
"""Like `ALL`, except that a query with side effects computes its rows through `Result.fetch`."""

ONE_BY_ONE = -3
"""Like `ON_DEMAND`, for an SQL function in a select list. Its query is not among the session's cursors."""


class Nesting(NamedTuple):
    """What the plan of a statement without variables takes from its routine. See `Variables`."""

    relation: int
    transition_tables: tuple[str, ...]


def limited(node: ast.Statement, computed_max: int) -> ast.Statement:
    """Return a query that stops after `computed_max` rows, which may be `ALL`. Other statements run to completion."""
    if computed_max == ALL or not isinstance(node, ast.Select):
        return node
    own, limit = node.limit, ast.Constant("integer", str(computed_max))
    if own is None:
        return msgspec.structs.replace(node, limit=limit)
    if isinstance(own, ast.Constant) and own.kind == "integer" and own.value == "1" and not node.with_ties:
        return node

    # The query's own LIMIT must still be evaluated and checked. A WITH clause that writes must stay at the top.
    inner = ast.SubqueryItem(msgspec.structs.replace(node, with_=None), None)
    every_column = ast.Target(ast.ColumnReference([], star=True))
    return ast.Select(targets=[every_column], from_=[inner], with_=node.with_, limit=limit, position=node.position)


class Result(NamedTuple):
    """The outcome of a statement.

    Attributes:
        rows: The rows that were to be kept. They may have spilled to disk.
        processed: The number of rows returned or written. For CALL, the OID of the procedure.
        record: The class whose fields are the result columns, or None if the statement has no result.
        fetch: In place of `rows` and `processed`, a function that iterates over the rows, given whether it may compute
            some ahead. Dropping the iterator ends the query.
    """

    rows: list[Any]
    processed: int
    record: type[Record] | None
    fetch: Callable[[bool], Iterator[Any]] | None = None


WITHOUT_QUERIES: WeakSet[object] = WeakSet()
"""The compiled bodies that run no query and call no routine, and so need no snapshot."""
