"""Syntax tree nodes for CREATE and ALTER of tables, indexes, views and sequences."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.ast.base import (
    Expression,
    Node,
    OperatorName,
    Option,
    Persistence,
    RelationName,
    RoleName,
    Statement,
    TypeName,
)
from frontend.sql.parser.ast.dml import IndexElement
from frontend.sql.parser.ast.queries import Select

ReferentialAction = Literal["no action", "restrict", "cascade", "set null", "set default"]


ConstraintKind = Literal[
    "null", "not null", "default", "generated", "identity", "check", "primary key", "unique", "foreign key",
    "exclusion", "trigger",
]  # fmt: skip


class SequenceOption(Node):
    """One option of a sequence or identity column. The type of `value` depends on `name`:

    - as: a TypeName;
    - increment, start, cache: an int;
    - minvalue, maxvalue: an int, or None for NO MINVALUE and NO MAXVALUE;
    - restart: an int, or None for a plain RESTART;
    - cycle: a bool;
    - owned by: a list of name parts, which is ["none"] for NONE;
    - sequence name: a RelationName;
    - logged, unlogged: None.
    """

    name: str
    value: int | bool | list[str] | TypeName | RelationName | None = None


class ForeignKey(Node):
    """The REFERENCES clause of a foreign key. Empty `columns` means the referenced table's primary key."""

    relation: RelationName
    columns: list[str] = []
    match: Literal["simple", "full"] = "simple"
    on_update: ReferentialAction = "no action"
    on_delete: ReferentialAction = "no action"
    on_delete_columns: list[str] = []
    has_period: bool = False


class Constraint(Node):
    """A column or table constraint. `kind` determines which fields are used.

    Attributes:
        columns: The columns of a table-level primary key, unique or foreign key constraint; [] in a column constraint.
        expression: The expression of a default, a generated column or a check.
        identity_always: For an identity column, True for ALWAYS and False for BY DEFAULT.
        sequence: The sequence options of an identity column.
        index: The index named in PRIMARY KEY or UNIQUE USING INDEX.
        options: The index's storage parameters, from WITH (...).
        is_virtual: The generated column is not STORED.
        enforced: None if neither ENFORCED nor NOT ENFORCED was written.
        has_period: The last of `columns` has WITHOUT OVERLAPS or, in a foreign key, PERIOD.
        keeps_timing: ALTER CONSTRAINT changes only `enforced`, and not whether the constraint is deferrable.
    """

    kind: ConstraintKind
    name: str | None = None
    columns: list[str] = []
    including: list[str] = []
    expression: Expression | None = None
    identity_always: bool = False
    sequence: list[SequenceOption] = []
    nulls_distinct: bool = True
    references: ForeignKey | None = None
    index: str | None = None
    options: list[Option] = []
    tablespace: str | None = None
    deferrable: bool = False
    initially_deferred: bool = False
    not_valid: bool = False
    no_inherit: bool = False
    exclusion_elements: list[IndexElement] = []
    exclusion_operators: list[OperatorName] = []
    exclusion_method: str | None = None
    where: Expression | None = None
    is_virtual: bool = False
    enforced: bool | None = None
    has_period: bool = False
    keeps_timing: bool = False


class ColumnDefinition(Node):
    """A column definition. `type` is None in CREATE TABLE ... OF and PARTITION OF."""

    name: str
    type: TypeName | None
    constraints: list[Constraint] = []
    collation: list[str] = []
    storage: str | None = None
    compression: str | None = None


class TableLike(Node):
    """`LIKE relation {INCLUDING | EXCLUDING} ...` in CREATE TABLE.

    `including` lists, in lower case, the properties that remain included after all clauses are applied. ALL expands to
    comments, compression, constraints, defaults, generated, identity, indexes, statistics and storage.
    """

    relation: RelationName
    including: list[str] = []


class PartitionElement(Node):
    expression: Expression
    collation: list[str] = []
    opclass: list[str] = []


class PartitionBy(Node):
    """PARTITION BY strategy (elements)."""

    strategy: str
    elements: list[PartitionElement]


class PartitionBound(Node):
    """A partition bound, FOR VALUES ... or DEFAULT.

    `values` holds the IN list or the FROM values, `to_values` the TO values, and `options` the modulus and remainder of
    a hash partition.
    """

    kind: Literal["default", "in", "range", "hash"]
    values: list[Expression] = []
    to_values: list[Expression] = []
    options: list[Option] = []


class CreateTable(Statement):
    """CREATE TABLE, or CREATE TABLE AS if `query` is set. SELECT ... INTO is also converted to this node.

    `elements` are in the order written. `columns` is the column name list of CREATE TABLE AS.
    """

    relation: RelationName
    elements: list[ColumnDefinition | Constraint | TableLike] = []
    if_not_exists: bool = False
    persistence: Persistence = "permanent"
    inherits: list[RelationName] = []
    of_type: TypeName | None = None
    partition_of: RelationName | None = None
    partition_bound: PartitionBound | None = None
    partition_by: PartitionBy | None = None
    method: str | None = None
    options: list[Option] = []
    on_commit: Literal["preserve rows", "delete rows", "drop"] | None = None
    tablespace: str | None = None
    columns: list[str] = []
    query: Statement | None = None
    with_data: bool = True

    @property
    def is_select_into(self) -> bool:
        """Check whether the statement was written as SELECT INTO. Only that form begins with its query."""
        return self.query is not None and self.position == self.query.position


class CreateIndex(Statement):
    """CREATE INDEX. `asynchronous` is set for Aurora DSQL's CREATE INDEX ASYNC."""

    relation: RelationName
    elements: list[IndexElement]
    name: str | None = None
    unique: bool = False
    concurrently: bool = False
    asynchronous: bool = False
    if_not_exists: bool = False
    only: bool = False
    method: str | None = None
    including: list[IndexElement] = []
    nulls_distinct: bool = True
    options: list[Option] = []
    tablespace: str | None = None
    where: Expression | None = None


class CreateView(Statement):
    relation: RelationName
    query: Select
    columns: list[str] = []
    replace: bool = False
    recursive: bool = False
    persistence: Persistence = "permanent"
    options: list[Option] = []
    check_option: Literal["local", "cascaded"] | None = None


class CreateMaterializedView(Statement):
    relation: RelationName
    query: Select
    columns: list[str] = []
    if_not_exists: bool = False
    options: list[Option] = []
    with_data: bool = True


class RefreshMaterializedView(Statement):
    relation: RelationName
    concurrently: bool = False
    with_data: bool = True


class CreateSequence(Statement):
    relation: RelationName
    options: list[SequenceOption] = []
    if_not_exists: bool = False
    persistence: Persistence = "permanent"


class AlterSequence(Statement):
    relation: RelationName
    options: list[SequenceOption]
    if_exists: bool = False


AlterTableKind = Literal[
    "add column",  # column, if_not_exists
    "drop column",  # name, if_exists, cascade
    "alter column type",  # name, type, collation, expression (USING)
    "set default",  # name, expression
    "drop default",  # name
    "set not null",  # name
    "drop not null",  # name
    "set expression",  # name, expression
    "drop expression",  # name, if_exists
    "add identity",  # name, constraint
    "set identity",  # name, sequence (plus an item "generated" with value True for ALWAYS)
    "drop identity",  # name, if_exists
    "set statistics",  # name, number; for a column given by number: number is the column, value the target
    "set column options",  # name, options
    "reset column options",  # name, options
    "set storage",  # name, value
    "set compression",  # name, value
    "add constraint",  # constraint
    "alter constraint",  # constraint (name, deferrable, initially_deferred, enforced, keeps_timing)
    "validate constraint",  # name; asynchronous is DSQL's ALTER TABLE ASYNC
    "drop constraint",  # name, if_exists, cascade
    "owner",  # role
    "set options",  # options
    "reset options",  # options
    "set logged",
    "set unlogged",
    "set access method",  # value
    "set tablespace",  # value
    "set without oids",
    "set without cluster",
    "cluster on",  # name
    "enable trigger",  # name, value ("", "always" or "replica"); without a name, value is "all" or "user"
    "disable trigger",
    "enable rule",
    "disable rule",
    "enable row security",
    "disable row security",
    "force row security",
    "no force row security",
    "replica identity",  # value: default, full, nothing, index (name)
    "inherit",  # relation
    "no inherit",  # relation
    "of",  # type
    "not of",
    "attach partition",  # relation, bound
    "detach partition",  # relation, value: "", "concurrently" or "finalize"
]


class AlterTableAction(Node):
    """One subcommand of ALTER TABLE, INDEX, VIEW or SEQUENCE.

    The comments in `AlterTableKind` list the fields that each `kind` uses.
    """

    kind: AlterTableKind
    name: str | None = None
    column: ColumnDefinition | None = None
    constraint: Constraint | None = None
    type: TypeName | None = None
    collation: list[str] = []
    expression: Expression | None = None
    sequence: list[SequenceOption] = []
    options: list[Option] = []
    relation: RelationName | None = None
    bound: PartitionBound | None = None
    role: RoleName | None = None
    value: str = ""
    number: int | None = None
    if_exists: bool = False
    if_not_exists: bool = False
    cascade: bool = False


RelationKind = Literal["table", "index", "view", "materialized view", "sequence", "foreign table"]


class AlterTable(Statement):
    """ALTER TABLE, INDEX, VIEW etc. with a list of subcommands.

    `asynchronous` is set for Aurora DSQL's ALTER TABLE ASYNC.
    """

    kind: RelationKind
    relation: RelationName
    actions: list[AlterTableAction]
    if_exists: bool = False
    only: bool = False
    asynchronous: bool = False
