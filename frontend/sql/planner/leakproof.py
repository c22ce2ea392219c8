"""Identifies leakproof conditions, which may be evaluated on rows that a security barrier hides.

A leakproof condition reveals nothing about a row except through its result. A function that is not leakproof
(pg_proc.proleakproof) may expose its arguments in an error message. Comparisons of simple built-in types never fail in
Boreal, so they count as leakproof even where PostgreSQL's flag differs. This lets secured tables use indexes.
"""

from __future__ import annotations

from functools import cache

from frontend.builtin import catalog_rows
from frontend.builtin.lookup import is_routine
from frontend.builtin.procs import proc_by_signature
from frontend.sql.binder.collations import is_key
from frontend.sql.plan import logical, walk
from frontend.sql.plan.fixed_values import is_known_at_start
from frontend.types.casts import CastPath
from frontend.types.collators import INDETERMINATE, string_form
from frontend.types.pg_type import pg_type_rows
from storage.catalog.type_oids import form_of

COMPARISONS = frozenset({"=", "<>", "<", "<=", ">", ">="})
_PLAIN = (
    logical.Constant,
    logical.ParameterRef,
    logical.ColumnRef,
    logical.CaseValue,
    logical.BooleanOperation,
    logical.Not,
    logical.NullTest,
    logical.BooleanTest,
    logical.DistinctTest,
    logical.InList,
    logical.Quantified,
)
"""Expression types that are leakproof if their operands are."""


@cache
def _leakproof_functions() -> frozenset[int]:
    names = [column.name for column in catalog_rows.catalog_relations()["pg_proc"].columns]
    oid, name, flag = map(names.index, ("oid", "proname", "proleakproof"))
    declared = [row for row in catalog_rows.builtin_rows("pg_proc") if row[flag]]
    # PostgreSQL's flag is wrong for the comparisons of areas and lengths, which can overflow.
    return frozenset([row[oid] for row in declared if not row[name].startswith(("circle_", "lseg_"))])


def is_leakproof(condition: logical.Expression) -> bool:
    """Check whether a condition can neither raise an error nor reveal its operands except through its result.

    Such a condition may be evaluated on rows that row-level security or a security barrier view hides.
    """
    return not any(map(may_leak, walk.walk(condition)))


def stable_operand(condition: logical.Expression) -> logical.Expression | None:
    """Return the column-free operand of an otherwise leakproof comparison, or None.

    In `at > now() - $1`, this is `now() - $1`.
    """
    if isinstance(condition, logical.Call) and len(condition.arguments) == 2 and not may_leak(condition):
        for column, value in (condition.arguments, condition.arguments[::-1]):
            if walk.free_columns(column) and is_leakproof(column) and is_known_at_start(value):
                return value
    return None


def may_substitute(tree: object, replacements: dict[int, logical.Expression]) -> bool:
    """Check that `walk.substitute` would put only leakproof expressions below the security barriers of subqueries.

    A comparison with an outer column may have passed such a barrier, because reading a column cannot fail.
    """
    barriers = [item for item in walk.find(tree, logical.Filter) if item.security]
    return all(
        is_leakproof(replacements[each]) for item in barriers for each in walk.references(item) & replacements.keys()
    )


def leaking_columns(plan: logical.Plan) -> set[int]:
    """Return the ids of the columns that filter pushdown may replace with an expression that is not leakproof."""
    found: set[int] = set()
    for node in reversed([*walk.plans_in(plan)]):  # inputs first
        if isinstance(node, logical.SetOperation):
            sides = zip(node.columns, node.left.columns, node.right.columns, strict=True)
            found.update([column.id for column, left, right in sides if left.id in found or right.id in found])
        elif isinstance(node, logical.Project | logical.Aggregate):
            values = node.expressions if isinstance(node, logical.Project) else node.keys
            for column, value in zip(node.columns, values, strict=False):
                if walk.references(value) & found or not is_leakproof(value):
                    found.add(column.id)
    return found


def may_fail_for_hidden_row(view: logical.Plan) -> bool:
    """Check whether a view passes stored values to anything that is not leakproof, other than in its select list."""
    while isinstance(view, logical.Project) and not walk.contains(view.expressions, walk.SUBQUERIES):
        view = view.input
    if any(walk.references((item.count, item.offset)) for item in walk.find(view, logical.Limit)):
        return True  # A negative count is an error.
    return any(
        is_routine(getattr(item, "proc_oid", 0))
        or (may_leak(item) and walk.contains(item, (logical.ColumnRef, logical.CaseValue, logical.Plan)))
        for item in walk.find(view, (logical.Expression, logical.AggregateCall, logical.WindowCall))
    )


def may_leak(node: object) -> bool:
    """Check whether this node itself can fail or reveal its operands other than through its result."""
    if isinstance(node, logical.Call):
        if node.collator is not None and (is_key(node) or not node.collator.is_exact):
            # With an inexact collator, comparisons use keys, and other functions may be refused at the first row.
            return node.collator is INDETERMINATE or not (is_key(node) and string_form(node.arguments[0].type))
        if node.proc_oid in _leakproof_functions():
            return False
        return node.operator not in COMPARISONS or not all(_always_compares(part.type) for part in node.arguments)
    if isinstance(node, logical.Cast):
        return not _is_leakproof_cast(node.path)
    return not isinstance(node, _PLAIN)


def _always_compares(type_oid: int) -> bool:
    """Check for a Boolean, date or time, network, numeric, string, interval or bit type.

    A value that contains others may have no order, or be nested too deeply to be compared.
    """
    fact = pg_type_rows().get(form_of(type_oid))
    return fact is not None and fact.category in "BDINSTV"


def _is_leakproof_cast(path: CastPath) -> bool:
    path = path.element or path
    if path.method == "binary":
        return True
    if path.method != "function" or path.signature is None:
        return False
    proc = proc_by_signature(path.signature)
    return proc is not None and proc.oid in _leakproof_functions()
