"""Syntax tree nodes for INSERT, UPDATE, DELETE, MERGE, TRUNCATE and COPY."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.ast.base import Expression, FromItem, Node, Option, RelationName, Statement
from frontend.sql.parser.ast.expressions import Index
from frontend.sql.parser.ast.queries import Alias, Select, TableItem, Target, With


class IndexElement(Node):
    """An index key: a column (`name`) or an `expression`. Exactly one of the two is set."""

    name: str | None = None
    expression: Expression | None = None
    collation: list[str] = []
    opclass: list[str] = []
    opclass_options: list[Option] = []
    descending: bool = False
    ascending: bool = False  # ASC was written, which means nothing except that DSQL refuses it
    nulls_first: bool | None = None


class InsertColumn(Node):
    """A target column of INSERT or UPDATE. `steps` are the subscripts and field names after its name."""

    name: str
    steps: list[Index | str] = []


class Assignment(Node):
    """`column = value`, or `(columns) = value` if `multiple` is set.

    `value` is a `Row`, a scalar `SubqueryExpression` or any other expression.
    """

    columns: list[InsertColumn]
    value: Expression
    multiple: bool = False


class ConflictTarget(Node):
    """ON CONFLICT (elements) [WHERE …] or ON CONSTRAINT name."""

    elements: list[IndexElement] = []
    where: Expression | None = None
    constraint: str | None = None


class OnConflict(Node):
    target: ConflictTarget | None
    assignments: list[Assignment] | None  # None: DO NOTHING
    where: Expression | None = None


class RowAlias(Node):
    """`OLD AS name` or `NEW AS name` in RETURNING WITH."""

    kind: Literal["old", "new"]
    name: str


class Insert(Statement):
    """An INSERT statement. `query` is None for DEFAULT VALUES. `copy_where` is the condition of COPY FROM."""

    relation: RelationName
    alias: Alias | None = None
    columns: list[InsertColumn] = []
    query: Select | None = None
    overriding: Literal["user", "system"] | None = None
    on_conflict: OnConflict | None = None
    returning: list[Target] = []
    with_: With | None = None
    copy_where: Expression | None = None
    row_aliases: list[RowAlias] = []


class Update(Statement):
    target: TableItem
    assignments: list[Assignment]
    from_: list[FromItem] = []
    where: Expression | None = None
    returning: list[Target] = []
    with_: With | None = None
    row_aliases: list[RowAlias] = []


class Delete(Statement):
    target: TableItem
    using: list[FromItem] = []
    where: Expression | None = None
    returning: list[Target] = []
    with_: With | None = None
    row_aliases: list[RowAlias] = []


class MergeWhen(Node):
    matched: bool
    action: Literal["update", "delete", "insert", "nothing"]
    condition: Expression | None = None
    assignments: list[Assignment] = []
    columns: list[InsertColumn] = []
    values: list[Expression] | None = None  # None with action insert: DEFAULT VALUES
    overriding: Literal["user", "system"] | None = None
    by_source: bool = False  # NOT MATCHED BY SOURCE


class Merge(Statement):
    target: TableItem
    source: FromItem
    condition: Expression
    whens: list[MergeWhen]
    with_: With | None = None
    returning: list[Target] = []
    row_aliases: list[RowAlias] = []


class Truncate(Statement):
    targets: list[TableItem]
    restart_identity: bool = False
    cascade: bool = False


class Copy(Statement):
    """COPY.

    Both option syntaxes are converted to `options` (format, delimiter, null, header, quote, escape, force_quote etc.).
    `filename` is the file name, or the command if `program` is set. As in PostgreSQL, STDIN and STDOUT are
    interchangeable.
    """

    relation: RelationName | None
    columns: list[str] = []
    query: Statement | None = None
    from_: bool = False
    program: bool = False
    filename: str | None = None  # None for STDIN or STDOUT (the client)
    options: list[Option] = []
    where: Expression | None = None
