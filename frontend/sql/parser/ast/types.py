"""Syntax tree nodes for DDL on user-defined types and domains."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.ast.base import Expression, Node, Option, Statement, TypeName
from frontend.sql.parser.ast.tables import ColumnDefinition, Constraint


class CreateEnum(Statement):
    """CREATE TYPE name AS ENUM (labels)."""

    names: list[str]
    labels: list[str]


class AlterEnum(Statement):
    """`ALTER TYPE name ADD VALUE label [{BEFORE | AFTER} existing]` or `RENAME VALUE renamed TO label`."""

    names: list[str]
    label: str = ""
    place: Literal["", "before", "after"] = ""
    neighbor: str = ""
    if_not_exists: bool = False
    renamed: str | None = None


class CreateComposite(Statement):
    """CREATE TYPE name AS (attributes)."""

    names: list[str]
    attributes: list[ColumnDefinition]


class AttributeAction(Node):
    """An ADD, DROP, ALTER ... TYPE or RENAME of one attribute of a composite type."""

    kind: Literal["add", "drop", "alter", "rename"]
    name: str
    definition: ColumnDefinition | None = None
    new_name: str = ""
    if_exists: bool = False
    cascade: bool = False


class AlterComposite(Statement):
    """An ALTER TYPE statement that changes the attributes of a composite type."""

    names: list[str]
    actions: list[AttributeAction]


class RangeOption(Node):
    """One `name = value` option of a range type.

    Every value is parsed as a type name, because collation and function names have the same syntax.
    """

    name: str
    value: TypeName


class CreateRange(Statement):
    """CREATE TYPE name AS RANGE (options)."""

    names: list[str]
    options: list[RangeOption]


class CreateDomain(Statement):
    """CREATE DOMAIN. The constraints have the same form as column constraints."""

    names: list[str]
    type: TypeName
    constraints: list[Constraint]
    collation: list[str] = []


class AlterDomain(Statement):
    """ALTER DOMAIN, except for changes of the domain's name, owner or schema."""

    names: list[str]
    action: Literal[
        "set default", "drop default", "set not null", "drop not null", "add constraint", "drop constraint",
        "validate constraint", "rename constraint",
    ]  # fmt: skip
    expression: Expression | None = None
    constraint: Constraint | None = None
    constraint_name: str = ""
    new_name: str = ""
    if_exists: bool = False
    cascade: bool = False


class CreateCollation(Statement):
    """CREATE COLLATION."""

    names: list[str]
    options: list[Option]
    if_not_exists: bool = False


class RefreshCollation(Statement):
    """ALTER COLLATION … REFRESH VERSION."""

    names: list[str]
