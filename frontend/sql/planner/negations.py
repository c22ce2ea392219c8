"""Pushes NOT inward, so that index matching and estimates see plain comparisons.

For example, `NOT (a < 1 OR b)` becomes `a >= 1 AND NOT b`. The compared types must have a total order, so that exactly
one of `<` and `>=` holds for non-NULL values. The order of evaluation does not change.
"""

from __future__ import annotations

from frontend.builtin import procs
from frontend.builtin.registry import SCALARS, collated_signature
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.types import oids
from storage.encoding.keys import is_indexable
from storage.optimizations import ENABLED

_OPPOSITES = {"=": "<>", "<>": "=", "<": ">=", "<=": ">", ">": "<=", ">=": "<"}


def push_down_not(expression: logical.Expression) -> logical.Expression | None:
    """Push a NOT into its operand. Return None for any other expression."""
    if not isinstance(expression, logical.Not) or not ENABLED.negation_pushdown:
        return None
    return _negated(expression.operand)


def _negated(operand: logical.Expression) -> logical.Expression:
    if isinstance(operand, logical.Not):
        return operand.operand
    if isinstance(operand, logical.BooleanOperation):
        arguments = tuple(map(_negated, operand.arguments))
        return replace(operand, operator="or" if operand.operator == "and" else "and", arguments=arguments)
    if isinstance(operand, logical.BooleanTest | logical.InList) or (
        isinstance(operand, logical.NullTest) and not operand.row
    ):
        return replace(operand, negated=not operand.negated)
    if isinstance(operand, logical.Call) and operand.operator in _OPPOSITES and len(operand.arguments) == 2:
        types = [argument.type for argument in operand.arguments]
        opposite = procs.operator_named(_OPPOSITES[operand.operator], *types)
        if opposite is not None and all(map(is_indexable, types)):
            signature = procs.signature_of(procs.proc_by_oid(opposite.function))
            if signature[signature.index("(") :] in operand.signature and signature in SCALARS:
                if operand.collator is not None:
                    signature = collated_signature(signature, operand.collator, types[0])
                return replace(operand, proc_oid=opposite.function, signature=signature, operator=opposite.name)
    return logical.Not(type=oids.BOOL, position=operand.position, operand=operand)
