"""Base classes of the syntax tree, nodes that all statement families use, and functions that work on any tree."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

import msgspec


class Node(msgspec.Struct, kw_only=True):
    """Base class of all syntax tree nodes."""

    position: int = 0


class Expression(Node):
    """Base class of nodes that have a value."""


class FromItem(Node):
    """Base class of items in a FROM clause."""


class Statement(Node):
    """Base class of statements."""


def same(left: object, right: object) -> bool:
    """Check whether two trees, lists of trees or leaf values are equal, ignoring positions."""
    if isinstance(left, Node):
        if type(left) is not type(right):
            return False
        return all(
            same(getattr(left, name), getattr(right, name)) for name in left.__struct_fields__ if name != "position"
        )
    if isinstance(left, list | tuple):
        return (
            isinstance(right, list | tuple)
            and len(left) == len(right)
            and all(same(a, b) for a, b in zip(left, right, strict=True))
        )
    return type(left) is type(right) and left == right


def nodes(node: object) -> Iterator[Node]:
    """Yield the nodes of a tree, or of a list of trees, in pre-order (parents first, left to right)."""
    if isinstance(node, list | tuple):
        for item in node:
            yield from nodes(item)
    elif isinstance(node, Node):
        yield node
        for name in node.__struct_fields__:
            yield from nodes(getattr(node, name))


class RelationName(Node):
    """A table, view, index or sequence as named in a statement."""

    name: str
    schema: str | None = None
    catalog: str | None = None


class TypeName(Node):
    """A type name as written.

    INTEGER is ["pg_catalog", "int4"], and CHAR(3) is ["pg_catalog", "bpchar"] with modifiers [3]. `dimensions` has one
    entry per pair of brackets, which is -1 if no size was given. `interval_fields` is INTERVAL's qualifier in lower
    case ("year to month", "day to second"). An interval's precision, if any, is in `modifiers`.
    """

    names: list[str]
    modifiers: list[Expression] = []
    dimensions: list[int] = []
    setof: bool = False
    interval_fields: str | None = None
    percent_type: bool = False  # table.column%TYPE


class OperatorName(Node):
    """An operator named outside an expression, e.g. in ORDER BY … USING or COMMENT ON OPERATOR."""

    name: str
    schema: str | None = None


class Option(Node):
    """One `name [= value]` option of WITH (...), COPY, EXPLAIN, a sequence or a role.

    Attributes:
        value: None if only the name was written. A word, string or number is its unquoted text, `*` is "*", and a
            parenthesized list is a list of str.
        namespace: The prefix of a qualified name, such as "toast" in `toast.fillfactor`.
    """

    name: str
    value: str | list[str] | None = None
    namespace: str | None = None


Persistence = Literal["permanent", "temporary", "unlogged"]


class RoleName(Node):
    """A role specification: a role name, or CURRENT_ROLE, CURRENT_USER, SESSION_USER or PUBLIC."""

    kind: Literal["name", "current_role", "current_user", "session_user", "public"]
    name: str = ""


class FunctionSignature(Node):
    """A function name with argument types.

    `arguments` is None if no list was written, and [] for an aggregate's `(*)`. It omits OUT arguments.
    `has_modes` is True if any argument is marked as IN, OUT, INOUT or VARIADIC.
    """

    names: list[str]
    arguments: list[TypeName] | None = None
    has_modes: bool = False


class UnsupportedStatement(Statement):
    """A PostgreSQL statement that Boreal does not support.

    `name`, such as "CREATE RULE", is used in the error message "... is not supported".
    """

    name: str


class EmptyStatement(Statement):
    """A query with only white space and comments, answered with the protocol's EmptyQueryResponse.

    `parse()` never returns this node. It exists for use by portals.
    """
