"""Syntax tree nodes for schemas, extensions, and the statements that apply to any kind of object, such as DROP."""

from __future__ import annotations

from frontend.sql.parser.ast.base import FunctionSignature, RelationName, RoleName, Statement, TypeName


class CreateSchema(Statement):
    """CREATE SCHEMA. If `name` is None, the schema is named after the AUTHORIZATION role."""

    name: str | None
    authorization: RoleName | None = None
    if_not_exists: bool = False
    elements: list[Statement] = []


class CreateExtension(Statement):
    """CREATE EXTENSION. `release` is the argument of VERSION."""

    name: str
    schema: str | None = None
    release: str | None = None
    cascade: bool = False
    if_not_exists: bool = False


class AlterExtension(Statement):
    """`ALTER EXTENSION ... SET SCHEMA schema`, or `UPDATE [TO release]` if `schema` is None."""

    name: str
    schema: str | None = None
    release: str | None = None


class AlterExtensionMember(Statement):
    """ALTER EXTENSION ... ADD or DROP. `member` names the object as COMMENT ON does, and has no text."""

    name: str
    adds: bool
    member: Comment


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
    only: bool = False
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


class Drop(Statement):
    """A DROP statement.

    Attributes:
        kind: A `RelationKind`, "schema", "type", "domain", "function", "procedure", "routine", "aggregate",
            "extension", "collation", "trigger", "rule", "policy" etc.
        objects: The qualified names. For a trigger, rule or policy, its name follows the name of its table.
        functions: The signatures, used instead of `objects` for functions, operators and casts.
    """

    kind: str
    objects: list[list[str]] = []
    functions: list[FunctionSignature] = []
    if_exists: bool = False
    cascade: bool = False
    concurrently: bool = False


class SecurityLabel(Statement):
    """`SECURITY LABEL FOR boreal ON kind names IS text`, where `kind` is "table", "view" or "materialized view"."""

    kind: str
    names: list[str]
    text: str | None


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
