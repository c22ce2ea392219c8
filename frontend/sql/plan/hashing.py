"""Which types and conditions can use a hash table. The planner and the compiler must agree on this."""

from __future__ import annotations

from frontend.sql.plan import logical
from frontend.types import oids
from frontend.types.registry import type_by_oid
from storage.catalog.type_oids import form_of

_INTEGERS = frozenset([oids.INT2, oids.INT4, oids.INT8, oids.OID])
_UNHASHABLE = oids.GEOMETRIC_TYPES | {oids.RECORD, oids.JSON, oids.UNKNOWN}


def is_plain_equality(expression: logical.Expression) -> bool:
    """Check whether `expression` is an = call that agrees with Python's == on hash keys.

    This holds for operands of the same hashable type (text and varchar count as one type) and for integers of different
    widths.
    """
    if not isinstance(expression, logical.Call) or expression.operator != "=" or len(expression.arguments) != 2:
        return False
    left, right = expression.arguments[0].type, expression.arguments[1].type
    if left in _INTEGERS and right in _INTEGERS:
        return True
    same = left == right or {left, right} <= {oids.TEXT, oids.VARCHAR}
    return same and hashable(left)


def hashable(type_oid: int) -> bool:
    """Check whether the type's values, or their hash keys, work as dict keys that agree with SQL's =.

    Records do not, because they may contain NULLs. The = of a geometric type has a tolerance, or compares sizes.
    """
    if type_oid in _UNHASHABLE or form_of(type_oid) >= oids.FIRST_USER_OID:
        return False
    entry = type_by_oid(type_oid)
    return entry.element == 0 or entry.hash_key is not None
