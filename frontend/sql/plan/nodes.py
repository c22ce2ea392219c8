"""The declaration and copying of plan and expression nodes.

Hot path: planning a typical query creates about 200 nodes. A frozen dataclass takes four times as long to create as a
plain one, so only the type checker enforces that nodes are immutable.
"""

import dataclasses
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, dataclass_transform

NODE_CLASSES: set[type] = set()
"""Every class that was declared with `plan_node`. `walk.py` enters the instances of all of them."""

NOT_EVALUATED = {"evaluated": False}
"""Metadata of a field whose expressions only describe the node, for EXPLAIN and estimates. The traversal skips it."""


@dataclass_transform(frozen_default=True, kw_only_default=True, field_specifiers=(dataclasses.field,))
def plan_node[Node](plain: type[Node]) -> type[Node]:
    """Make a class a hashable, slotted, keyword-only dataclass, and add it to `NODE_CLASSES`."""
    made = dataclasses.dataclass(slots=True, kw_only=True, unsafe_hash="__hash__" not in vars(plain))(plain)
    NODE_CLASSES.add(made)
    return made


@plan_node
class Summarized:
    """The base of plans and expressions. `walk.py` sets `summary`. Comparisons ignore it, and copies lack it."""

    summary: Any = dataclasses.field(default=None, init=False, repr=False, compare=False, metadata=NOT_EVALUATED)


class _Copiers(dict[type, Callable[[Any], Any]]):
    """For each node class, a function that copies a node."""

    def __missing__(self, kind: type) -> Callable[[Any], Any]:
        values = {each.name: f"old.{each.name}" if each.init else "None" for each in dataclasses.fields(kind)}
        steps = "".join([f"new.{name} = {value}; " for name, value in values.items()])
        names: dict[str, Any] = {"create": object.__new__, "kind": kind}
        exec(f"def copy(old): new = create(kind); {steps}return new", names)
        self[kind] = names["copy"]
        return self[kind]


_copiers = _Copiers()

if TYPE_CHECKING:
    from dataclasses import replace as replace  # mypy checks the field names in calls of this function
else:

    def replace[Node](node: Node, /, **changes: Any) -> Node:
        """Return a copy of a node with some fields changed. Unlike `dataclasses.replace`, it is only for nodes."""
        copy = _copiers[type(node)](node)
        for name, value in changes.items():
            setattr(copy, name, value)
        return copy
