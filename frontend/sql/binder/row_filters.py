"""Validation of publication row filters, which may use only row columns, constants and immutable built-ins.

The rules are PostgreSQL's (publicationcmds.c), so a publication means the same in both systems. They also ensure that a
filter depends on no session, clock or other table, since a change may be filtered long after it was made.
"""

from __future__ import annotations

from frontend.builtin.lookup import is_routine
from frontend.builtin.procs import proc_by_signature
from frontend.errors import SqlError
from frontend.sql.plan import logical
from frontend.sql.plan.walk import walk
from frontend.sql.text_search.objects import built_in
from frontend.types.oids import FIRST_USER_OID, REGCONFIG, REGDICTIONARY

ONLY_SIMPLE = (
    "Only columns, constants, built-in operators, built-in data types, built-in collations, "
    "and immutable built-in functions are allowed."
)
_SIMPLE = (
    logical.Constant,
    logical.ColumnRef,
    logical.Call,
    logical.ApplyTypmod,
    logical.BooleanOperation,
    logical.Not,
    logical.NullTest,
    logical.BooleanTest,
    logical.DistinctTest,
    logical.CaseValue,
    logical.CaseExpression,
    logical.Coalesce,
    logical.NullIf,
    logical.MinMax,
    logical.ArrayConstructor,
    logical.RowConstructor,
    logical.InList,
    logical.Quantified,
    logical.RowComparison,
)


def invalid_filter(detail: str) -> SqlError:
    """Build the 0A000 error for an invalid WHERE clause of a publication."""
    return SqlError("0A000", "invalid publication WHERE expression", detail=detail)


def check_row_filter(expression: logical.Expression) -> None:
    """Raise 0A000 unless a publication's WHERE clause uses only columns, constants and immutable built-ins."""
    for item in walk(expression):
        detail = _objection(item)
        if detail is not None:
            raise invalid_filter(detail)


def _objection(item: object) -> str | None:
    mutable = "User-defined or built-in mutable functions are not allowed."
    if isinstance(item, logical.Cast):
        path = item.path
        if path.method in ("io", "array"):
            return ONLY_SIMPLE
        proc = None if path.signature is None else proc_by_signature(path.signature)
        volatile = "i" if proc is None else proc.volatility
    elif isinstance(item, _SIMPLE):
        if isinstance(item, logical.Call) and is_routine(item.proc_oid):
            return mutable
        volatile = item.volatile if isinstance(item, logical.Call) else "i"
    else:
        return ONLY_SIMPLE
    if item.type >= FIRST_USER_OID:
        return "User-defined types are not allowed."
    if isinstance(item, logical.Constant) and item.type in (REGCONFIG, REGDICTIONARY) and item.value not in built_in():
        # Nothing would prevent a later DROP, which would break the stream.
        return "User-defined text search configurations and dictionaries are not allowed."
    return mutable if volatile != "i" else None
