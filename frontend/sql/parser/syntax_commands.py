"""Syntax tree nodes for DDL, session commands, transaction control and roles.

The conventions of `frontend.sql.parser.syntax` apply here too. The DDL executor and the session read these nodes; the
binder uses none of them. Every PostgreSQL statement that Boreal does not support at all is represented by
`UnsupportedStatement`.
"""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.syntax import (
    AsOf,
    AsOfQuery,
    Expression,
    FunctionCall,
    IndexElement,
    Node,
    OperatorName,
    Option,
    RelationName,
    Select,
    Statement,
    TableItem,
    TypeName,
)

# --------------------------------------------------------------------------------------------------------- DDL


Persistence = Literal["permanent", "temporary", "unlogged"]
ReferentialAction = Literal["no action", "restrict", "cascade", "set null", "set default"]
ConstraintKind = Literal[
    "null", "not null", "default", "generated", "identity", "check", "primary key", "unique", "foreign key", "exclusion"
]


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
    match: Literal["simple", "full", "partial"] = "simple"
    on_update: ReferentialAction = "no action"
    on_delete: ReferentialAction = "no action"
    on_delete_columns: list[str] = []


class Constraint(Node):
    """A column or table constraint. `kind` determines which fields are used.

    Attributes:
        columns: The columns of a table-level primary key, unique or foreign key constraint; [] in a column constraint.
        expression: The expression of a default, a generated (STORED) column or a check.
        identity_always: For an identity column, True for ALWAYS and False for BY DEFAULT.
        sequence: The sequence options of an identity column.
        index: The index named in PRIMARY KEY or UNIQUE USING INDEX.
        options: The index's storage parameters, from WITH (...).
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
    """A partition bound, FOR VALUES ... or DEFAULT. It is parsed so that the error can name the feature.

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


class RoleName(Node):
    """A role specification: a role name, or CURRENT_ROLE, CURRENT_USER, SESSION_USER or PUBLIC."""

    kind: Literal["name", "current_role", "current_user", "session_user", "public"]
    name: str = ""


class CreateSchema(Statement):
    """CREATE SCHEMA. If `name` is None, the schema is named after the AUTHORIZATION role."""

    name: str | None
    authorization: RoleName | None = None
    if_not_exists: bool = False
    elements: list[Statement] = []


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
    "set expression",  # name, expression (PostgreSQL 17)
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
    "alter constraint",  # constraint (name, deferrable, initially_deferred)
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


class Rename(Statement):
    """ALTER ... RENAME TO.

    `kind` is a `RelationKind`, "column", "constraint", "schema", "role", "database", "domain", "type", "function" etc.
    For a column or constraint, `relation` is its table and `object` its old name. Objects that are not relations or
    parts of one are identified by `names`.
    """

    kind: str
    new_name: str
    relation: RelationName | None = None
    relation_kind: str = "table"
    names: list[str] = []
    object: str | None = None
    if_exists: bool = False


class SetSchema(Statement):
    """ALTER ... SET SCHEMA. The object is `relation` if it is a relation, and `names` otherwise."""

    kind: str
    schema: str
    relation: RelationName | None = None
    names: list[str] = []
    if_exists: bool = False


class SetOwner(Statement):
    """ALTER SCHEMA, DATABASE, TYPE etc. OWNER TO. Relations use an `AlterTableAction` instead."""

    kind: str
    names: list[str]
    role: RoleName


class FunctionSignature(Node):
    """A function name with argument types.

    `arguments` is None if no list was written, and [] for an aggregate's `(*)`.
    """

    names: list[str]
    arguments: list[TypeName] | None = None


class Drop(Statement):
    """A DROP statement.

    Attributes:
        kind: A `RelationKind`, "schema", "type", "domain", "function", "procedure", "routine", "aggregate",
            "extension", "collation", "trigger", "rule", "policy", "statistics" etc.
        objects: The qualified names. For a trigger, rule or policy, its name follows the name of its table.
        functions: The signatures, used instead of `objects` for functions.
    """

    kind: str
    objects: list[list[str]] = []
    functions: list[FunctionSignature] = []
    if_exists: bool = False
    cascade: bool = False
    concurrently: bool = False


class Comment(Statement):
    """`COMMENT ON kind names IS text`.

    For a column, constraint or trigger, `names` is the relation's name followed by the object's name. Functions and
    types are also given in `function` and `type`.
    """

    kind: str
    names: list[str]
    text: str | None
    function: FunctionSignature | None = None
    type: TypeName | None = None


# ------------------------------------------------------------------------------------------------ other commands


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


class Set(Statement):
    """`SET [LOCAL | SESSION] name = values`. `values` is None for DEFAULT.

    Special forms are already mapped to their settings: TIME ZONE to timezone, NAMES to client_encoding, ROLE to role,
    SESSION AUTHORIZATION to session_authorization, and SCHEMA to search_path. Each value is a `Constant` (a bare word
    is a string, and a number can have a sign), or a `Cast` for TIME ZONE INTERVAL.
    """

    name: str
    values: list[Expression] | None
    local: bool = False


class SetTransaction(Statement):
    """SET TRANSACTION, or SET SESSION CHARACTERISTICS AS TRANSACTION if `session` is set.

    `snapshot` is the identifier given in SET TRANSACTION SNAPSHOT.
    """

    modes: TransactionModes
    session: bool = False
    local: bool = False
    snapshot: str | None = None


class SetConstraints(Statement):
    """SET CONSTRAINTS. Empty `constraints` means ALL."""

    constraints: list[RelationName]
    deferred: bool


class Reset(Statement):
    """RESET. `name` is None for RESET ALL."""

    name: str | None


class Show(Statement):
    """SHOW. `name` is None for SHOW ALL."""

    name: str | None


class TransactionModes(Node):
    """The transaction modes of BEGIN or SET TRANSACTION. A mode that was not specified is None.

    `isolation` is "read uncommitted", "read committed", "repeatable read" or "serializable".
    """

    isolation: str | None = None
    read_only: bool | None = None
    deferrable: bool | None = None
    as_of: AsOf | None = None


class Transaction(Statement):
    """A transaction control statement. `kind` determines which fields are used:

    - begin, start: `modes`;
    - commit, rollback: `chain`;
    - savepoint, release, rollback to: `name` is the savepoint;
    - prepare transaction, commit prepared, rollback prepared: `name` is the transaction identifier.
    """

    kind: Literal[
        "begin",
        "start",
        "commit",
        "rollback",
        "savepoint",
        "release",
        "rollback to",
        "prepare transaction",
        "commit prepared",
        "rollback prepared",
    ]
    modes: TransactionModes | None = None
    chain: bool = False
    name: str | None = None


class Explain(Statement):
    """EXPLAIN. Option names are in lower case.

    ANALYZE and VERBOSE in the syntax without parentheses become options without a value.
    """

    statement: Statement
    options: list[Option] = []


class Prepare(Statement):
    name: str
    types: list[TypeName]
    statement: Statement


class Execute(Statement):
    name: str
    arguments: list[Expression] = []


class Deallocate(Statement):
    """DEALLOCATE. `name` is None for ALL."""

    name: str | None


class DeclareCursor(Statement):
    name: str
    query: Select | AsOfQuery
    binary: bool = False
    scroll: bool | None = None
    insensitive: bool | None = None
    hold: bool = False


class Fetch(Statement):
    """FETCH, or MOVE if `move` is set. `count` is None for ALL, with the direction forward or backward."""

    cursor: str
    direction: Literal["forward", "backward", "absolute", "relative"]
    count: int | None = 1
    move: bool = False


class CloseCursor(Statement):
    """CLOSE. `name` is None for ALL."""

    name: str | None


class VacuumTarget(Node):
    relation: RelationName
    columns: list[str] = []


class Vacuum(Statement):
    """VACUUM, or ANALYZE if `analyze_only` is set.

    Keywords in the syntax without parentheses become options without a value.
    """

    targets: list[VacuumTarget] = []
    options: list[Option] = []
    analyze_only: bool = False


class Lock(Statement):
    """LOCK TABLE. `mode` is the lock mode in lower case, such as "access exclusive"."""

    targets: list[TableItem]
    mode: str = "access exclusive"
    nowait: bool = False


class Discard(Statement):
    target: Literal["all", "plans", "sequences", "temporary"]


class Listen(Statement):
    channel: str


class Notify(Statement):
    channel: str
    payload: str | None = None


class Unlisten(Statement):
    """UNLISTEN. `channel` is None for `*`."""

    channel: str | None


class Checkpoint(Statement):
    pass


class Call(Statement):
    call: FunctionCall


class Do(Statement):
    language: str | None
    body: str | None


class Privilege(Node):
    """One item of a GRANT or REVOKE list.

    `name` is a privilege (select, insert etc.), a role name as written, or None for ALL.
    """

    name: str | None
    columns: list[str] = []


class Grant(Statement):
    """GRANT or REVOKE of privileges on objects.

    Attributes:
        privileges: Empty for ALL PRIVILEGES.
        object_kind: table, sequence, database, schema, function, procedure, routine, language, type, domain, foreign
            server etc.
        all_in_schema: True for ALL ... IN SCHEMA, in which case `objects` are the schemas.
        grant_option: True for WITH GRANT OPTION and for REVOKE GRANT OPTION FOR.
    """

    grant: bool
    privileges: list[Privilege]
    object_kind: str
    grantees: list[RoleName]
    objects: list[list[str]] = []
    functions: list[FunctionSignature] = []
    all_in_schema: bool = False
    grant_option: bool = False
    granted_by: RoleName | None = None
    cascade: bool = False


class GrantRole(Statement):
    """GRANT or REVOKE of role membership. The options are admin, inherit and set, each "true" or "false"."""

    grant: bool
    roles: list[str]
    grantees: list[RoleName]
    options: list[Option] = []
    granted_by: RoleName | None = None
    cascade: bool = False


class AlterDefaultPrivileges(Statement):
    roles: list[RoleName]
    schemas: list[str]
    action: Grant


class CreateRole(Statement):
    """CREATE ROLE, CREATE USER (which implies LOGIN) or CREATE GROUP. The options are:

    - superuser, createdb, createrole, inherit, login, replication, bypassrls: "true" or "false";
    - password: a string, or None for NULL;
    - connection limit, valid until, sysid: a string;
    - in role, role, admin: a list of role names.
    """

    kind: Literal["role", "user", "group"]
    name: str
    options: list[Option] = []


class AlterRole(Statement):
    role: RoleName
    options: list[Option]
    add_members: bool | None = None  # ALTER GROUP ... ADD or DROP USER; the members are in the option "role"


class AlterRoleSetting(Statement):
    """`ALTER ROLE {role | ALL} [IN DATABASE database] {SET | RESET} ...`. `role` is None for ALL."""

    role: RoleName | None
    database: str | None
    setting: Set | Reset


class CreatePolicy(Statement):
    """CREATE POLICY. `command` uses the codes of `storage.catalog.objects.Policy`. Empty `roles` means PUBLIC."""

    name: str
    relation: RelationName
    permissive: bool = True
    command: Literal["*", "r", "a", "w", "d"] = "*"
    roles: list[RoleName] = []
    using: Expression | None = None
    check: Expression | None = None


class AlterPolicy(Statement):
    """ALTER POLICY with TO, USING or WITH CHECK. A clause that was not specified is None."""

    name: str
    relation: RelationName
    roles: list[RoleName] | None = None
    using: Expression | None = None
    check: Expression | None = None


class PublicationTable(Node):
    """A table in a publication's object list. `columns` is empty if there is no column list."""

    relation: RelationName
    columns: list[str] = []
    condition: Expression | None = None


class CreatePublication(Statement):
    """CREATE PUBLICATION. None in `schemas` stands for CURRENT_SCHEMA."""

    name: str
    all_tables: bool = False
    tables: list[PublicationTable] = []
    schemas: list[str | None] = []
    options: list[Option] = []


class AlterPublication(Statement):
    """ALTER PUBLICATION that adds, sets or drops tables and schemas, or sets options."""

    name: str
    action: Literal["add", "set", "drop", "options"] = "set"
    tables: list[PublicationTable] = []
    schemas: list[str | None] = []
    options: list[Option] = []


class DropRole(Statement):
    roles: list[RoleName]
    if_exists: bool = False


class ReassignOwned(Statement):
    roles: list[RoleName]
    new_role: RoleName


class DropOwned(Statement):
    roles: list[RoleName]
    cascade: bool = False


class UnsupportedStatement(Statement):
    """A PostgreSQL statement that Boreal does not support.

    `name`, such as "CREATE FUNCTION", is used in the error message "... is not supported".
    """

    name: str


class EmptyStatement(Statement):
    """A query with only white space and comments, answered with the protocol's EmptyQueryResponse.

    `parse()` never returns this node. It exists for use by portals.
    """


def is_transaction_exit(node: Statement) -> bool:
    """Check whether a statement is allowed in an aborted transaction block.

    These statements are COMMIT, ROLLBACK, ROLLBACK TO SAVEPOINT and PREPARE TRANSACTION.
    """
    return isinstance(node, Transaction) and node.kind in ("commit", "rollback", "rollback to", "prepare transaction")
