"""Which expressions have a value before any row is read. The planner and the compiler both evaluate those early."""

from __future__ import annotations

from frontend.builtin import registry
from frontend.builtin.lookup import CHECK_DOMAINS
from frontend.sql.plan import logical, walk
from storage.catalog.objects import FIRST_USER_OID
from storage.catalog.type_oids import holds_labels

_WITH_EFFECTS = (*registry.TRANSACTION_FUNCTIONS, *[f"{name}(" for name in CHECK_DOMAINS])
"""Stable functions that may wait or have a side effect."""

_UNKNOWN_AT_START = (logical.ColumnRef, logical.Plan, logical.SetReturningCall)


def is_known_at_start(node: object, *, immutable: bool = False) -> bool:
    """Check whether expressions can be evaluated at statement start, without reads or side effects.

    Args:
        immutable: Also require that the value depends only on parameters.
    """
    for item in walk.walk(node):
        if isinstance(item, _UNKNOWN_AT_START):
            return False
        if isinstance(item, logical.Call):
            implementation = registry.SCALARS.get(item.signature)
            if implementation is None or implementation.blocking or item.signature.startswith(_WITH_EFFECTS):
                return False
            if item.volatile == "v" or (immutable and item.volatile != "i"):
                return False
        elif isinstance(item, logical.Cast):
            path = item.path.element or item.path
            if path.method == "domain":  # a domain's CHECK may call any function
                return False
            if path.method == "io":  # the input of a user-defined type may check a domain too
                if immutable or (path.target >= FIRST_USER_OID and not holds_labels(path.target)):
                    return False
            elif immutable and (function := registry.SCALARS.get(path.signature or "")) and function.context:
                return False
    return True
