"""Equivalence classes of join columns.

From a = b and b = c follows a = c, so the relations of `a` and `c` can be joined before that of `b`. Which equalities
are needed depends on the join order; `independent` removes the redundant ones.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from itertools import combinations

from frontend.sql.plan import logical, walk
from frontend.sql.plan.hashing import is_plain_equality
from frontend.sql.plan.nodes import replace
from frontend.sql.planner.leakproof import COMPARISONS
from frontend.types.registry import hash_key
from storage.optimizations import ENABLED

CLASS_MAX = 8
"""No equalities are derived for a larger class, because there would be too many."""


class _Classes:
    """A union-find structure over the ids of equal columns."""

    def __init__(self) -> None:
        self._parents: dict[int, int] = {}

    def find(self, column: int) -> int:
        """Return the representative of the column's class."""
        parents = self._parents
        while (parent := parents.get(column, column)) != column:
            column = parent
        return column

    def join(self, first: int, second: int) -> bool:
        """Merge the classes of two columns. Return False if they were already in the same class."""
        first, second = self.find(first), self.find(second)
        self._parents[first] = second
        return first != second


def _columns(part: logical.Expression) -> tuple[logical.ColumnRef, logical.ColumnRef] | None:
    """Return the operands of an equality between two different columns of one type, otherwise None."""
    if not isinstance(part, logical.Call) or not is_plain_equality(part):
        return None
    first, second = part.arguments
    if (
        not isinstance(first, logical.ColumnRef)
        or not isinstance(second, logical.ColumnRef)
        or first.type != second.type
        or first.id == second.id  # x = x means x IS NOT NULL, which a class cannot express
    ):
        return None
    return first, second


def separates_equal_values(condition: object, ids: Container[int]) -> bool:
    """Check whether a condition can distinguish equal values of these columns.

    For example, `x::text = '1.0'` distinguishes the numeric values 1.0 and 1.00.
    """
    uses = 0  # uses other than as an operand of a same-type comparison
    for item in walk.walk(condition):
        if _has_equal_forms(item, ids):
            uses += 1
        elif isinstance(item, logical.Call) and item.operator in COMPARISONS:
            alike = item.arguments[0].type == item.arguments[-1].type
            uses -= sum([alike and _has_equal_forms(argument, ids) for argument in item.arguments])
    return uses > 0


def _has_equal_forms(node: object, ids: Container[int]) -> bool:
    return isinstance(node, logical.ColumnRef) and node.id in ids and hash_key(node.type) is not None


def implied(parts: Sequence[logical.Expression]) -> list[logical.Expression]:
    """Return the additional equalities that follow by transitivity from those in `parts`."""
    if len(parts) < 2:
        return []
    classes = _Classes()
    known: dict[int, logical.ColumnRef] = {}
    said: set[frozenset[int]] = set()
    example: dict[int, logical.Expression] = {}  # a template equality for each compared type
    for part in parts:
        if (columns := _columns(part)) is not None:
            first, second = columns
            classes.join(first.id, second.id)
            known.update({first.id: first, second.id: second})
            said.add(frozenset([first.id, second.id]))
            example.setdefault(first.type, part)
    sets: dict[int, list[logical.ColumnRef]] = {}
    for identity, column in known.items():
        sets.setdefault(classes.find(identity), []).append(column)
    return [
        replace(example[first.type], arguments=(first, second))  # type: ignore[call-arg]
        for members in sets.values()
        if 2 < len(members) <= CLASS_MAX and ENABLED.transitive_equalities
        for first, second in combinations(members, 2)
        if frozenset([first.id, second.id]) not in said
    ]


def independent(parts: list[logical.Expression], applied: Sequence[logical.Expression]) -> list[logical.Expression]:
    """Return `parts` without the equalities already implied by `applied` and by earlier parts."""
    if len(parts) == 1 and not walk.references(parts[0]) <= frozenset().union(*map(walk.references, applied)):
        return parts
    classes = _Classes()
    for part in applied:
        if (columns := _columns(part)) is not None:
            classes.join(columns[0].id, columns[1].id)
    return [part for part in parts if (columns := _columns(part)) is None or classes.join(columns[0].id, columns[1].id)]
