"""Syntax tree nodes for SELECT, VALUES, set operations and the items of a FROM clause."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.ast.base import Expression, FromItem, Node, RelationName, Statement, TypeName
from frontend.sql.parser.ast.expressions import Collate, FunctionCall, SortItem, WindowDefinition


class Target(Node):
    """One item of a select list or RETURNING; `expression` may be a ColumnReference or FieldSelection with a star."""

    expression: Expression
    alias: str | None = None


class GroupingSet(Expression):
    """A GROUP BY item that is not a plain expression.

    The kind "empty" is `()`. `items` are expressions or nested grouping sets.
    """

    kind: Literal["empty", "rollup", "cube", "sets"]
    items: list[Expression] = []


class Traversal(Node):
    """A SEARCH or CYCLE clause of a WITH query.

    Attributes:
        path: The name of the sequence column of SEARCH, or the path column of CYCLE.
        mark: The name of the mark column of CYCLE.
        values: The constants after TO and DEFAULT, if they are written.
    """

    kind: Literal["depth", "breadth", "cycle"]
    columns: list[str]
    path: str
    mark: str | None = None
    values: list[Expression] = []


class CommonTable(Node):
    """A common table expression (CTE): one query of a WITH clause.

    `materialized` is None if unspecified.
    """

    name: str
    columns: list[str]
    query: Statement
    materialized: bool | None = None
    traversals: list[Traversal] = []


class With(Node):
    tables: list[CommonTable]
    recursive: bool = False


class Locking(Node):
    """A locking clause, `FOR strength [OF relations] [NOWAIT | SKIP LOCKED]`. Empty `relations` means all."""

    strength: Literal["update", "no key update", "share", "key share"]
    relations: list[RelationName] = []
    wait: Literal["block", "nowait", "skip locked"] = "block"


class IntoTable(Node):
    """SELECT … INTO."""

    relation: RelationName
    persistence: Literal["permanent", "temporary", "unlogged"] = "permanent"


class Select(Statement):
    """A query: a plain SELECT, VALUES, or a set operation.

    For VALUES, `values` is not None. For a set operation, `operation`, `left` and `right` are set. In all three cases,
    `with_`, `order_by`, `limit`, `offset` and `locking` apply to the whole query.

    Attributes:
        distinct: None without DISTINCT, [] for DISTINCT, or the expressions of DISTINCT ON.
        all_rows: True for UNION ALL, INTERSECT ALL and EXCEPT ALL.
        limit: None without a limit and for LIMIT ALL. FETCH FIRST without a count gives the constant 1.
        repeated: True if the single row of `values` is a template, evaluated once per row of parameters (see
            `frontend.sql.parser.bulk_values`).
    """

    targets: list[Target] = []
    from_: list[FromItem] = []
    where: Expression | None = None
    group_by: list[Expression] = []
    group_distinct: bool = False
    having: Expression | None = None
    windows: list[WindowDefinition] = []
    distinct: list[Expression] | None = None
    into: IntoTable | None = None
    values: list[list[Expression]] | None = None
    repeated: bool = False
    operation: Literal["union", "intersect", "except"] | None = None
    all_rows: bool = False
    left: Select | None = None
    right: Select | None = None
    with_: With | None = None
    order_by: list[SortItem] = []
    limit: Expression | None = None
    offset: Expression | None = None
    with_ties: bool = False
    locking: list[Locking] = []


class AsOf(Node):
    """`AS OF SYSTEM TIME argument` or `AS OF POSITION argument`."""

    kind: Literal["time", "position"]
    argument: Expression


class AsOfQuery(Statement):
    """A top-level query that ends with AS OF.

    This node occurs only in statements that support historical reads, and never inside another query.

    Attributes:
        source: The query's text without the AS OF clause. Offsets before the clause are unchanged.
    """

    query: Select
    as_of: AsOf
    source: str


class Alias(Node):
    """[AS] name [(columns)]."""

    name: str
    columns: list[str] = []


class TableSample(Node):
    """TABLESAMPLE. `method` names a handler function, so that stored text refers to it like to any function."""

    method: FunctionCall
    arguments: list[Expression]
    repeatable: Expression | None = None


class TableItem(FromItem):
    relation: RelationName
    alias: Alias | None = None
    only: bool = False
    sample: TableSample | None = None


class SubqueryItem(FromItem):
    query: Select
    alias: Alias | None = None
    lateral: bool = False


class RecordColumn(Node):
    """One item of a column definition list, `name type [COLLATE ...]`."""

    name: str
    type: TypeName
    collation: list[str] = []


class FunctionItemCall(Node):
    """One function call in a FROM clause. `FROM f()` has one, and `FROM ROWS FROM (f(), g() AS (a int))` has two.

    Attributes:
        call: A `FunctionCall`, or an expression that the grammar treats as one, such as `CURRENT_DATE` (`SqlValue`),
            `Coalesce` or `Cast`.
        columns: The column definition list that follows the call inside ROWS FROM, such as `(a int)` above. It names
            the columns of a function that returns `record`. A list after the whole item is in `FunctionItem.columns`.
    """

    call: Expression
    columns: list[RecordColumn] = []


class FunctionItem(FromItem):
    """A function in FROM: `{f(...) | ROWS FROM (f(...), ...)} [WITH ORDINALITY] [alias] [AS (name type, ...)]`.

    `columns` is the column definition list. Inside ROWS FROM, each call has its own.
    """

    calls: list[FunctionItemCall]
    alias: Alias | None = None
    columns: list[RecordColumn] = []
    rows_from: bool = False
    ordinality: bool = False
    lateral: bool = False


class JoinItem(FromItem):
    """A join. As in PostgreSQL, CROSS JOIN has the kind "inner" and no `condition`, `using` or `natural`."""

    kind: Literal["inner", "left", "right", "full"]
    left: FromItem
    right: FromItem
    natural: bool = False
    using: list[str] = []
    using_alias: str | None = None
    condition: Expression | None = None
    alias: Alias | None = None


def collation_of(node: Node) -> list[str]:
    """Return the qualified name in a node's COLLATE clause, or [] if it has none. The list is not a copy."""
    if isinstance(node, Collate):
        return node.names
    return node.collation if isinstance(node, RecordColumn) else []
