"""The decorator that declares a class of plan or expression nodes."""

from dataclasses import dataclass, field
from typing import TypeVar, dataclass_transform

Node = TypeVar("Node")

NODE_CLASSES: set[type] = set()
"""Every class that was declared with `plan_node`. `walk.py` enters the instances of all of them."""


@dataclass_transform(frozen_default=True, kw_only_default=True, field_specifiers=(field,))
def plan_node(plain: type[Node]) -> type[Node]:
    """Make a class a frozen, slotted, keyword-only dataclass, and add it to `NODE_CLASSES`."""
    made = dataclass(frozen=True, slots=True, kw_only=True)(plain)
    NODE_CLASSES.add(made)
    return made
