"""The declaration and copying of plan and expression nodes.

Hot path: planning a typical query creates about 400 nodes. A frozen dataclass takes four times as long to create as a
plain one, so only the type checker enforces that nodes are immutable.
"""

import dataclasses
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any, TypeVar, dataclass_transform

Node = TypeVar("Node")

NODE_CLASSES: set[type] = set()
"""Every class that was declared with `plan_node`. `walk.py` enters the instances of all of them."""


class Summarized:
    """The base of plans and expressions. Its slot is not a field, so comparisons ignore it and copies lack it."""

    __slots__ = ("summary",)
    summary: Any


@dataclass_transform(frozen_default=True, kw_only_default=True, field_specifiers=(dataclasses.field,))
def plan_node(plain: type[Node]) -> type[Node]:
    """Make a class a hashable, slotted, keyword-only dataclass, and add it to `NODE_CLASSES`."""
    made = dataclasses.dataclass(slots=True, kw_only=True, unsafe_hash="__hash__" not in vars(plain))(plain)
    NODE_CLASSES.add(made)
    return made


@cache
def _copier(kind: type) -> Callable[[Any, dict[str, Any]], Any]:
    values = "".join([f"{field.name!r}: old.{field.name}, " for field in dataclasses.fields(kind)])
    return eval(f"lambda old, changes: kind(**{{{values}**changes}})", {"kind": kind})  # type: ignore[no-any-return]


if TYPE_CHECKING:
    from dataclasses import replace as replace  # mypy checks the field names in calls of this function
else:

    def replace(node: Node, /, **changes: Any) -> Node:
        """Return a copy of a dataclass instance with some fields changed, in half the time of `dataclasses.replace`."""
        return _copier(type(node))(node, changes)
